// The keys of a search, as far as they are loaded: pages add to them, and a watch changes them.

/** @import { Cursors, Row } from "./items.js" */
/** @import { News } from "./watch.js" */
import * as items from "./items.js";
import { newsOf } from "./watch.js";

// A watch may add so many rows to those of the pages.
const MOST_NEW_ROWS = 200;

export class Listing {
  /** @type {Map<string, Row>} */
  rows = new Map();
  pages = 0;
  /** Why some kinds of items are missing, if so. */
  trouble = "";
  /**
   * The rows have all changes up to this place. It is null if there was no watch.
   * @type {string | null}
   */
  place = null;
  /** @type {Cursors} */
  #cursors = items.BEGINNING;
  /** The last key of the pages that come in order. */
  #lastPlain = "";
  #mostRows = 0;

  /**
   * @param {number} db
   * @param {string} prefix
   * @param {string | null} pattern
   */
  constructor(db, prefix, pattern = null) {
    this.db = db;
    this.prefix = prefix;
    this.pattern = pattern;
  }

  /** The same search, without rows. */
  anew(db = this.db) {
    return new Listing(db, this.prefix, this.pattern);
  }

  get hasMore() {
    return this.#cursors.plain !== null || this.#cursors.other !== null;
  }

  /** Adds the next page. No step of the watch may run meanwhile, as the page could be older. */
  async addPage() {
    if (this.pages === 0) this.place = (await newsOf(this)).place;
    const from = this.#cursors;
    const { rows, cursors, trouble } = await items.list(this, from);
    // The same page was asked for twice.
    if (from !== this.#cursors) return;
    [this.#cursors, this.trouble] = [cursors, trouble];
    // SCAN may find a key twice.
    for (const row of rows) {
      this.rows.set(row.key, row);
      if (items.takesMetaCommands(row) && row.key > this.#lastPlain) this.#lastPlain = row.key;
    }
    this.pages += 1;
    this.#mostRows = this.rows.size + MOST_NEW_ROWS;
  }

  /** A new listing with as many pages. */
  async renewed() {
    const fresh = this.anew();
    while (fresh.pages < this.pages && fresh.hasMore) await fresh.addPage();
    return fresh;
  }

  /**
   * Changes the rows. Returns false if there is no room for all new ones.
   * @param {News} news
   */
  apply({ cleared, keys }) {
    for (const key of this.rows.keys()) {
      if (cleared.some((prefix) => key.startsWith(prefix))) this.rows.delete(key);
    }
    for (const [key, change] of keys) if (!change) this.rows.delete(key);
    for (const [key, change] of keys) {
      const known = this.rows.get(key);
      const row = /** @type {Row} */ ({ db: this.db, key, ...known, ...change });
      const comesLater = items.takesMetaCommands(row) && this.#cursors.plain !== null && key > this.#lastPlain;
      if (!known && (!row.type || comesLater)) continue;
      if (!known && this.rows.size >= this.#mostRows) return false;
      this.rows.set(key, row);
    }
    return true;
  }
}

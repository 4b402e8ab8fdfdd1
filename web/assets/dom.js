// DOM helpers. Strings become text nodes, so cluster data is never parsed as HTML.

const SVG = ["svg", "path", "line", "text", "circle", "g"];

/** @param {string} id */
export const part = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * Returns a form field.
 * @param {string} id
 */
export const field = (id) => /** @type {HTMLInputElement} */ (part(id));

/**
 * @param {string} name
 * @param {Record<string, string | number>} attributes
 * @param {(Node | string)[]} children
 */
export function element(name, attributes = {}, ...children) {
  const made = SVG.includes(name)
    ? document.createElementNS("http://www.w3.org/2000/svg", name)
    : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, String(value));
  made.append(...children);
  return made;
}

/**
 * Updates the children of `parent`, keeping unchanged nodes. This preserves text selections, and
 * screen readers announce only the changes. The children must not have listeners.
 * @param {Node} parent
 * @param {(Node | string)[]} children
 */
export function patch(parent, ...children) {
  children.forEach((child, place) => {
    const next = typeof child === "string" ? new Text(child) : child;
    const old = parent.childNodes[place];
    if (!old) parent.appendChild(next);
    else if (old.cloneNode().isEqualNode(next.cloneNode())) patch(old, ...next.childNodes);
    else old.replaceWith(next);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/**
 * Prevents line breaks inside options and short names such as srv-2.
 * @param {string} text
 */
export const unbroken = (text) =>
  text.split(/(?<!\S)((?=\S*-)\S{1,20})(?!\S)/).map((piece, place) =>
    (place % 2 ? element("span", { class: "word" }, piece) : piece));

/**
 * Renders text, formatting backquoted parts as code.
 * @param {string} text
 */
export const withCommands = (text) =>
  text.split(/`([^`]+)`/).flatMap((piece, place) =>
    (place % 2 ? [element("code", {}, ...unbroken(piece))] : unbroken(piece)));

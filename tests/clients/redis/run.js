// Plays the Redis clients for Node as run.py plays those for Python. A line of a session may await.
'use strict';

const assert = require('assert');
const { once } = require('events');
const fs = require('fs');
const path = require('path');
const util = require('util');

const [, , name, mode, host, port] = process.argv;
const { CA, HITS, IDS, KEY, LIMIT, LOGIN, SESSIONS, SETTINGS, STREAM, UNTIL } = process.env;
const url = `${CA ? 'rediss' : 'redis'}://${LOGIN ? `${LOGIN}@` : ''}${host}:${port}`;
const ca = CA && fs.readFileSync(CA);

// A client must listen for errors, or they end the process. Only these modes expect one.
function onError(error) {
  if (mode !== 'cut' && mode !== 'failure') throw error;
}

function nodeRedis(options = {}) {
  const socket = ca && { tls: true, ca };
  return require('redis').createClient({ url, socket, ...options }).on('error', onError).connect();
}

function ioredis(options = {}) {
  const Redis = require('ioredis');
  const recipe = { autoResendUnfulfilledCommands: false, commandTimeout: 5000 };
  const settings = { ...(SETTINGS === 'default' ? {} : recipe), ...(ca && { tls: { ca } }) };
  return new Redis(url, { ...settings, ...options }).on('error', onError);
}

// An application of Express that counts the visits in each session.
async function website() {
  // This package is only an ES module, and `import` does not search NODE_PATH.
  const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
  const client = await nodeRedis();
  const store = new RedisStore({ client });
  const app = require('express')();
  const settings = { store, secret: 'for tests', resave: false, saveUninitialized: false };
  app.use(require('express-session')(settings));
  app.get('/count', (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    response.json(request.session.visits);
  });
  app.get('/look', (request, response) => response.json(request.session.visits ?? 0));
  app.get('/leave', (request, response) => request.session.destroy(() => response.json('left')));
  const server = app.listen(0, host);
  server.keepAliveTimeout = 0;
  await once(server, 'listening');
  const cookies = {};
  async function visit(visitor, page) {
    const headers = { cookie: cookies[visitor] ?? '' };
    const response = await fetch(`http://${host}:${server.address().port}/${page}`, { headers });
    cookies[visitor] = response.headers.get('set-cookie')?.split(';')[0] ?? cookies[visitor];
    return response.json();
  }
  return { client, store, visit };
}

function redlock() {
  const Redlock = require('redlock');
  const client = ioredis();
  const locks = (options) => new Redlock([client], options).on('clientError', onError);
  const patient = locks({ retryCount: -1, retryDelay: 10, retryJitter: 5 });
  return { client, patient, impatient: locks({ retryCount: 0 }) };
}

async function rateLimiters() {
  const { RateLimiterRedis } = require('rate-limiter-flexible');
  const settings = { points: Number(LIMIT ?? 3), duration: 86400 };
  const [client, other] = [ioredis(), await nodeRedis()];
  return {
    client,
    io: new RateLimiterRedis({ ...settings, storeClient: client, keyPrefix: 'io' }),
    node: new RateLimiterRedis({ ...settings, storeClient: other, useRedisPackage: true }),
  };
}

// Whether a limiter admits a request. It rejects with an `Error` only if the store has failed.
async function admits(limiter, user) {
  try {
    return Boolean(await limiter.consume(user));
  } catch (refusal) {
    if (refusal instanceof Error) throw refusal;
    return false;
  }
}

async function session(c) {
  const AsyncFunction = session.constructor;
  const scope = { c, saved: {}, nodeRedis, ioredis, admits, once, require };
  const file = path.join(SESSIONS ?? __dirname, `${name}.txt`);
  const lines = fs.readFileSync(file, 'utf8').trimEnd().split('\n');
  for (const line of lines) {
    console.log(line);
    if (line.startsWith('#')) continue;
    try {
      const play = new AsyncFunction(...Object.keys(scope), `return [${line}]`);
      const outcome = await play(...Object.values(scope));
      console.log('   ', util.inspect(outcome, { breakLength: Infinity, compact: true, depth: 5 }));
    } catch (error) {
      console.log('    error:', error.message);
    }
  }
}

const ADD = "return redis.call('hincrby', KEYS[1], 'count', ARGV[1])";
const key = (word) => `${name}:${word}`;
// The hash tag lets a transaction run in a spread database too.
const tagged = (word) => `{${name}}:${word}`;

// Adds 1 with WATCH. `execute` says whether the transaction has taken effect.
async function addIfUnchanged(c, execute) {
  for (;;) {
    await c.watch(key('watched'));
    const count = Number(await c.get(key('watched'))) + 1;
    if (await execute(c.multi().set(key('watched'), String(count)))) return count;
  }
}

async function nodeRedisRound(c) {
  const { WatchError } = require('redis');
  const isAborted = (error) => (error instanceof WatchError ? false : Promise.reject(error));
  const watched = await addIfUnchanged(c, (multi) => multi.exec().catch(isAborted));
  // These leave in one pipeline.
  const [counted, [debit, credit], added] = await Promise.all([
    c.incr(key('counter')),
    c.multi().decr(tagged('from')).incr(tagged('to')).exec(),
    c.eval(ADD, { keys: [key('hash')], arguments: ['1'] }),
  ]);
  assert.equal(debit + credit, 0);
  return [counted, watched, credit, added];
}

async function ioredisRound(c) {
  if (!c.add) c.defineCommand('add', { numberOfKeys: 1, lua: ADD });
  const watched = await addIfUnchanged(c, (multi) => multi.exec());
  const [[, debit], [, credit]] = await c.multi().decr(tagged('from')).incr(tagged('to')).exec();
  assert.equal(debit + credit, 0);
  const pipeline = c.pipeline().get(key('counter')).incr(key('counter')).add(key('hash'), 1);
  const [[failed, before], [, counted], [, added]] = await pipeline.exec();
  assert.ifError(failed);
  assert(Number(before) < counted, `${before} was read before the INCR to ${counted}`);
  return [counted, watched, credit, added];
}

async function websiteRound({ client, visit }, number) {
  assert.equal(await visit('alice', 'count'), number);
  assert.equal(await visit('alice', 'look'), number);
  return [await client.incr(key('counter'))];
}

async function redlockRound({ client, patient }) {
  const lock = await patient.lock([key('one'), key('other')], 300_000);
  const count = Number(await client.get(key('locked'))) + 1;
  await lock.extend(300_000);
  await client.set(key('locked'), count);
  await lock.unlock();
  return [count];
}

async function rateLimitersRound({ client, io, node }) {
  const number = await client.incr(key('counter'));
  const user = Math.floor((number - 1) / HITS);
  return [number, await admits(io, user), await admits(node, user)];
}

const [connect, round] = {
  'node-redis': [nodeRedis, nodeRedisRound],
  ioredis: [ioredis, ioredisRound],
  'connect-redis': [website, websiteRound],
  redlock: [redlock, redlockRound],
  'rate-limiter-flexible': [rateLimiters, rateLimitersRound],
}[name];

async function rounds(c) {
  for (let number = 1; !fs.existsSync(UNTIL); number++) {
    console.log((await round(c, number)).join(' '));
  }
}

async function cached() {
  const c = await nodeRedis({ RESP: 3, clientSideCache: { maxEntries: 100 } });
  for (const value of 'abc') {
    await c.set('own', value);
    assert.deepEqual([await c.get('own'), await c.get('own')], [value, value]);
  }
  for (let last; last !== 'end'; ) {
    assert.equal(await c.get('own'), 'c');
    const step = await c.get('step');
    if (step !== last) console.log(step);
    last = step;
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

const cut = (c) => c.incr(KEY).catch(onError);

async function failure(c) {
  const outcome = c.get('k').then((value) => (value === null ? 'misses' : 'finds it'));
  console.log(await outcome.catch(() => 'fails'));
}

async function streams(c) {
  const isIoredis = name === 'ioredis';
  const info = isIoredis ? c.xinfo('STREAM', STREAM) : c.xInfoStream(STREAM);
  const failed = (error) => `error:${JSON.stringify(error.message)}`;
  console.log(JSON.stringify(await info));
  for (const id of IDS.split(' ')) {
    const reply = isIoredis
      ? c.xread('BLOCK', 1, 'STREAMS', STREAM, id)
      : c.xRead({ key: STREAM, id }, { BLOCK: 1 });
    console.log(await reply.then(JSON.stringify, failed));
  }
}

async function main() {
  await { session, rounds, cached, cut, failure, streams }[mode](await connect());
  process.exit(0);
}

main();

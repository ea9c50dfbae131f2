// Prints "Who made others wait" for each prefix, as the web page's own modules compute it.
//   node ranking.mjs URL_OF_SIDECAR PREFIX...

const [url, ...prefixes] = process.argv.slice(2);
const nodeFetch = fetch;
Object.assign(globalThis, { location: new URL('/ui', url), fetch: (path, options) => nodeFetch(url + path, options) });
// Node has this from version 21 on.
Map.groupBy ??= (items, keyOf) => [...items].reduce(
  (groups, item) => groups.set(keyOf(item), [...groups.get(keyOf(item)) ?? [], item]), new Map());

// These modules read `location` when they load.
const { HistoryFeed } = await import('../../../../src/ui/web/timeline/feed.js');
const { groupByLock, rankServices } = await import('../../../../src/ui/web/timeline/lanes.js');
const { hungHolds } = await import('../../../../src/ui/web/timeline/local-queues.js');
const { buildSpans } = await import('../../../../src/ui/web/timeline/spans.js');

const range = { from: Date.now() - 3_600_000, to: Date.now() };
const { items } = await (await fetch('/v1/contention?scope=cluster&limit=100')).json();
const rankings = {};
for (const prefix of prefixes) {
  const feed = new HistoryFeed(prefix, range.from);
  await feed.load(true, range.to);
  if (feed.problems.length > 0) throw new Error(feed.problems.join(' '));
  const hung = hungHolds(items.filter(({ lock }) => lock.startsWith(prefix)), range.to);
  const ranks = rankServices(groupByLock([...buildSpans(feed).spans, ...hung], range).groups);
  rankings[prefix] = Object.fromEntries(ranks.map(({ name, caused }) => [name, caused]));
}
console.log(JSON.stringify(rankings));

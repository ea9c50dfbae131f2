// Computes where the boxes of a graph stand: in columns, so that edges run from left to right wherever possible.
// The same graph always gets the same layout.

const GAP = { x: 64, y: 14 };
/** Space around each connected component. Edges within a column and backward edges run through it. */
const MARGIN = { side: 24, top: 8, bottom: 24 };
const SORT_PASSES = 4;
/** Short columns are centered within this height at most, so that a long queue does not move its holder out of view. */
const CENTERED_HEIGHT_MAX = 280;

/**
 * `nodes` is a list of {id, width, height}, `edges` of {from, to, ignoreForLayout}. An edge with `ignoreForLayout` does
 * not influence the positions. Returns the total size, and a map from node id to {x, y, width, height, column}.
 * With `mayStack`, a component that is wider than `maxWidth` becomes a single column.
 */
export function layoutGraph(nodes, edges, maxWidth, mayStack) {
  const positions = new Map();
  let [left, top, bottom, totalWidth] = [0, 0, 0, 0];
  // Components follow each other in rows, like words in a text.
  for (const component of connectedComponents(nodes, edges)) {
    const columns = columnsOf(component, edges);
    const wide = placeColumns(columns);
    // The end of a chain is the cause of all its waits, so a stack begins with it.
    const { boxes, width, height } = mayStack && wide.width > maxWidth ? placeColumns([columns.toReversed().flat()]) : wide;
    if (left > 0 && left + width > maxWidth) [left, top] = [0, bottom];
    for (const { id, x, y, ...rest } of boxes) positions.set(id, { x: x + left, y: y + top, ...rest });
    left += width;
    totalWidth = Math.max(totalWidth, left);
    bottom = Math.max(bottom, top + height);
  }
  return { positions, width: totalWidth, height: bottom };
}

/** Lists of nodes, the largest first. */
function connectedComponents(nodes, edges) {
  const neighbours = neighboursOf(nodes, edges);
  const visited = new Set();
  const components = [];
  for (const { id: start } of nodes) {
    if (visited.has(start)) continue;
    const component = new Set();
    const pending = [start];
    while (pending.length > 0) {
      const id = pending.pop();
      if (visited.has(id)) continue;
      visited.add(id);
      component.add(id);
      pending.push(...neighbours.get(id));
    }
    components.push(nodes.filter(({ id }) => component.has(id)));
  }
  return components.sort((a, b) => b.length - a.length);
}

function neighboursOf(nodes, edges) {
  const neighbours = new Map(nodes.map(({ id }) => [id, []]));
  for (const { from, to } of edges) {
    neighbours.get(from).push(to);
    neighbours.get(to).push(from);
  }
  return neighbours;
}

function columnsOf(nodes, allEdges) {
  const ids = new Set(nodes.map(({ id }) => id));
  const edges = allEdges.filter(({ from, ignoreForLayout }) => ids.has(from) && !ignoreForLayout);
  return sortColumns(assignColumns(nodes, edges), neighboursOf(nodes, edges));
}

function placeColumns(columns) {
  const heights = columns.map((column) => column.reduce((sum, { height }) => sum + height + GAP.y, -GAP.y));
  const maxHeight = Math.max(...heights);
  const boxes = [];
  let x = MARGIN.side;
  columns.forEach((column, index) => {
    let y = MARGIN.top + Math.max(0, Math.min(maxHeight, CENTERED_HEIGHT_MAX) - heights[index]) / 2;
    for (const { id, width, height } of column) {
      boxes.push({ id, x, y, width, height, column: index });
      y += height + GAP.y;
    }
    x += Math.max(...column.map(({ width }) => width)) + GAP.x;
  });
  return { boxes, width: x - GAP.x + MARGIN.side, height: MARGIN.top + maxHeight + MARGIN.bottom };
}

/**
 * Returns the nodes of each column. The longest path from a node to the end decides how far it is from the last column,
 * which puts claims directly beside the lock that they wait for. Edges that close a cycle are ignored.
 */
function assignColumns(nodes, edges) {
  const successors = new Map(nodes.map(({ id }) => [id, []]));
  for (const { from, to } of edges) successors.get(from).push(to);
  const distances = new Map(); // from the node to the end of its longest path
  const path = new Set();
  const distance = (id) => {
    if (!distances.has(id)) {
      path.add(id);
      const next = successors.get(id).filter((to) => !path.has(to));
      distances.set(id, Math.max(0, ...next.map((to) => distance(to) + 1)));
      path.delete(id);
    }
    return distances.get(id);
  };
  const longest = Math.max(...nodes.map(({ id }) => distance(id)));
  const columns = Array.from({ length: longest + 1 }, () => []);
  for (const node of nodes) columns[longest - distance(node.id)].push(node);
  return columns;
}

/** Moves each node towards the average row of its neighbours, to reduce crossings (the barycenter heuristic). */
function sortColumns(columns, neighbours) {
  const rows = new Map(); // relative to the middle of the column
  const updateRows = (column) => column.forEach(({ id }, index) => rows.set(id, index - column.length / 2));
  columns.forEach(updateRows);
  const averageRow = ({ id }) => {
    const near = neighbours.get(id).map((other) => rows.get(other));
    return near.length === 0 ? rows.get(id) : near.reduce((sum, row) => sum + row, 0) / near.length;
  };
  for (let pass = 0; pass < SORT_PASSES; pass += 1) {
    for (const column of pass % 2 === 0 ? columns : columns.toReversed()) {
      const wanted = new Map(column.map((node) => [node, averageRow(node)]));
      column.sort((a, b) => wanted.get(a) - wanted.get(b));
      updateRows(column);
    }
  }
  return columns;
}

// The matrix of the paths between nodes. A small one is a table. A large one is a picture, with its worst paths as a list.

import { html, show } from './dom.js';
import { byName, percent, plural, roundTrip } from './format.js';
import { cell, heading, icon, link, matches, note, number, shortened, state, table } from './widgets.js';

/** @typedef {import('./types.js').Path} Path */
/** @typedef {import('./types.js').Matrix} Matrix */
/** @typedef {import('./types.js').View} View */
/** @typedef {import('./dom.js').Child} Child */

/** The most nodes of a matrix that is a table. */
const MAX_TABLE = 8;
/** The room for names at the left and the top of the picture, as a share of the matrix's side. */
const MARGIN = 0.2;
/** The most lines of the list. */
const MAX_LISTED = 50;
/** The most lines for one node, or the paths of a dead one would hide all other bad paths. */
const MAX_PER_NODE = 2;

/** The classes of paths, from the best to the worst. The style sheet has a colour for each. */
const CLASSES = {
  near: 'under 1 ms', mid: 'under 10 ms', far: 'slower', blank: 'unknown', lossy: 'loss', dead: 'no answer',
};
const RANKS = Object.keys(CLASSES);

/** @type {(path: ?Path) => keyof typeof CLASSES} */
function classOf(path) {
  const [answers, time, loss] = path || [null, null, null];
  if (answers === false) return 'dead';
  if (loss) return 'lossy';
  if (answers === null || time === null) return 'blank';
  return time < 1000 ? 'near' : time < 10000 ? 'mid' : 'far';
}

/** @type {(matrix: Matrix, from: number, to: number) => ?Path} */
const pathOf = ({ rows }, from, to) => (rows[from] || [])[to] || null;

/** @type {(path: ?Path) => string} */
function describe(path) {
  const [answers, time, loss, mtu] = path || [null, null, null, null];
  if (answers === false) return 'no answer';
  const parts = [time !== null && roundTrip(time), loss !== null && `${percent(loss)} loss`, mtu !== null && `MTU ${mtu}`];
  return parts.filter(Boolean).join(', ') || 'unknown';
}

/** @type {(matrix: Matrix, nodes: import('./types.js').ClusterNode[], view: View) => void} */
export function showPaths(matrix, nodes, view) {
  const order = [...matrix.nodes.keys()].sort((one, other) => byName(matrix.nodes[one], matrix.nodes[other]));
  const title = heading('Paths between nodes', 'from the row to the column');
  if (order.length < 2 || !nodes.some(node => matches(view, [node.name, node.address]))) return show('paths', []);
  const legend = html('div', { class: 'legend' }, Object.entries(CLASSES).map(([name, text]) =>
    html('span', {}, html('i', { class: name }, name === 'dead' ? '×' : name === 'lossy' ? '!' : ''), text)));
  const silent = nodes.filter(node => node.unknown);
  const reasons = silent.slice(0, 3).map(node => `${node.name}: ${node.unknown}`).join('; ');
  const unknown = silent.length > 0 &&
    note(`The paths and the traffic of ${plural(silent.length, 'node')} are unknown (${reasons}${silent.length > 3 ? '; …' : ''}).`);
  if (order.length <= MAX_TABLE) return show('paths', [title, grid(matrix, order), legend, unknown]);
  const pixels = Math.round(order.length * Math.ceil(600 / order.length) * (1 + MARGIN));
  const picture = html('canvas', { width: pixels, height: pixels, role: 'img', 'aria-label': 'The matrix of paths' });
  const pointed = document.getElementById('pointed');
  const caption = html('p', { id: 'pointed', class: 'note' }, pointed ? pointed.textContent : 'Point at a path to see its numbers.');
  show('paths', [title, picture, caption, legend, ...worst(matrix, nodes, view), unknown]);
  const canvas = document.querySelector('canvas');
  if (canvas) paint(canvas, matrix, order);
}

/** @type {(matrix: Matrix, order: number[]) => Element} */
function grid(matrix, order) {
  /** @type {(from: number, to: number) => Element} */
  const box = (from, to) => {
    if (from === to) return html('td', { class: 'self' });
    const path = pathOf(matrix, from, to);
    const [name, [, time, loss, mtu]] = [classOf(path), path || [null, null, null, null]];
    const attributes = { class: name, title: `${matrix.nodes[from]} to ${matrix.nodes[to]}: ${describe(path)}` };
    if (name === 'dead') return html('td', attributes, icon('error'), html('small', {}, 'no answer'));
    if (name === 'blank') return html('td', attributes, path && path[0] ? 'answers' : 'unknown');
    return html('td', attributes, !!loss && icon('warning'), time !== null && roundTrip(time),
      !!loss && html('small', {}, `${percent(loss)} loss`), mtu !== null && html('small', {}, `MTU ${mtu}`));
  };
  return html('div', { class: 'scroll' }, html('table', { class: 'matrix' },
    html('tr', {}, cell(), order.map(to => html('th', { scope: 'col' }, link(matrix.nodes[to])))),
    order.map(from => html('tr', {}, html('th', { scope: 'row' }, link(matrix.nodes[from])), order.map(to => box(from, to))))));
}

/** @type {(canvas: HTMLCanvasElement, matrix: Matrix, order: number[]) => void} */
function paint(canvas, matrix, order) {
  const [context, style] = [canvas.getContext('2d'), getComputedStyle(canvas)];
  const size = Math.round(canvas.width / (1 + MARGIN) / order.length);
  const margin = canvas.width - size * order.length;
  if (!context) return;
  /** @type {Record<string, [number, number][]>} */
  const places = Object.fromEntries(RANKS.map(name => [name, []]));
  order.forEach((from, y) => order.forEach((to, x) => from !== to && places[classOf(pathOf(matrix, from, to))].push([x, y])));
  context.resetTransform();
  context.clearRect(0, 0, canvas.width, canvas.height);
  context.translate(margin, margin);
  paintNames(context, order.map(node => matrix.nodes[node]), size, margin);
  Object.assign(context, { font: `bold ${size * 0.7}px sans-serif`, textAlign: 'center', textBaseline: 'middle' });
  for (const name of RANKS) {
    const mark = name === 'dead' ? '×' : name === 'lossy' ? '!' : '';
    // One bad path among 90,000 must be seen, so it covers its neighbours.
    const side = size >= 8 ? size - 1 : mark ? Math.max(size, 6) : size;
    context.fillStyle = style.getPropertyValue(`--${name}`);
    for (const [x, y] of places[name]) context.fillRect((x + 0.5) * size - side / 2, (y + 0.5) * size - side / 2, side, side);
    context.fillStyle = style.getPropertyValue('--card');
    if (mark && size >= 8) for (const [x, y] of places[name]) context.fillText(mark, (x + 0.5) * size, (y + 0.55) * size);
  }
  canvas.onmousemove = ({ offsetX, offsetY }) => {
    const [to, from] = [offsetX, offsetY].map(offset => order[Math.floor(((offset * canvas.width) / canvas.clientWidth - margin) / size)]);
    if (from === undefined || to === undefined || from === to) return;
    show('pointed', [`${matrix.nodes[from]} to ${matrix.nodes[to]}: ${describe(pathOf(matrix, from, to))}`]);
  };
}

/**
 * Writes as many names at the rows and columns as there is room for.
 * @type {(context: CanvasRenderingContext2D, names: string[], size: number, margin: number) => void}
 */
function paintNames(context, names, size, margin) {
  const height = margin / 7;
  const fillStyle = getComputedStyle(context.canvas).getPropertyValue('--muted');
  Object.assign(context, { font: `${height}px system-ui`, textBaseline: 'middle', fillStyle });
  for (let index = 0; index < names.length; index += Math.ceil((1.3 * height) / size)) {
    const name = names[index].length > 14 ? `${names[index].slice(0, 6)}…${names[index].slice(-7)}` : names[index];
    context.textAlign = 'right';
    context.fillText(name, -6, (index + 0.5) * size, margin - 6);
    context.textAlign = 'left';
    context.rotate(-Math.PI / 2);
    context.fillText(name, 6, (index + 0.5) * size, margin - 6);
    context.rotate(Math.PI / 2);
  }
}

/**
 * The worst paths of the nodes that the search finds.
 * @type {(matrix: Matrix, nodes: import('./types.js').ClusterNode[], view: View) => Child[]}
 */
function worst(matrix, nodes, view) {
  const names = new Set(nodes.filter(node => matches(view, [node.name, node.address])).map(node => node.name));
  const found = matrix.nodes.map(name => names.has(name));
  /** @type {{from: number, to: number, path: Path, rank: number}[]} */
  const all = [];
  matrix.rows.forEach((row, from) => (row || []).forEach((path, to) => {
    if (!path || !(found[from] || found[to]) || classOf(path) === 'blank') return;
    all.push({ from, to, path, rank: RANKS.indexOf(classOf(path)) + (path[2] || 0) });
  }));
  all.sort((one, other) => other.rank - one.rank || (other.path[1] || 0) - (one.path[1] || 0));
  const lines = matrix.nodes.map(() => 0);
  const varied = all.filter(({ from, to }) => {
    const limited = [from, to].filter(node => !(view.query && found[node]));
    if (limited.some(node => lines[node] >= MAX_PER_NODE)) return false;
    limited.forEach(node => lines[node]++);
    return true;
  });
  const [shown, more] = shortened(view, 'paths', varied.slice(0, MAX_LISTED), 5);
  const rows = shown.map(({ from, to, path: [answers, time, loss, mtu] }) => html('tr', {},
    cell(link(matrix.nodes[from]), ' → ', link(matrix.nodes[to])),
    cell(answers === false ? state('error', 'No answer') : loss ? state('warning', `${percent(loss)} loss`) : state('ok', 'Answers')),
    number(answers && time !== null ? roundTrip(time) : ''), number(mtu === null ? '' : String(mtu))));
  return [rows.length > 0 && table(['Worst paths, a sample', 'State', '#Round trip', '#MTU'], rows), more];
}

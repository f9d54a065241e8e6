// Draws the boxes and the arrows of the map at the places that the agent has given them.

import { svg } from './dom.js';
import { count, plural } from './format.js';
import { icon } from './widgets.js';

/** @typedef {import('./types.js').Picture} Picture */
/** @typedef {import('./types.js').PartyBox} PartyBox */
/** @typedef {import('./types.js').Arrow} Arrow */
/** @typedef {import('./types.js').Rectangle} Rectangle */
/** @typedef {import('./types.js').Verdict} Verdict */
/** @typedef {import('./types.js').Level} Level */
/** @typedef {[along: number, across: number]} Point The layers follow each other along the first axis. */

/** @type {Record<Verdict, [Level, string]>} */
export const VERDICTS = { denied: ['error', 'Denied'], 'would-deny': ['warning', 'Would be denied'], allowed: ['ok', 'Allowed'] };

const KINDS = {
  service: 'service', container: 'container', containers: 'containers', project: 'project', name: 'outside name',
  names: 'outside name', address: 'address', addresses: 'address', host: 'own node', outside: 'any address',
};
const WORKLOADS = ['service', 'container', 'containers', 'project'];
const LINE_HEIGHT = 16;
const HEAD = 8;
const ruler = document.createElement('canvas').getContext('2d');

/**
 * Connections that are only held open have no rate.
 * @type {(numbers: {per_minute: number, count: number}) => string}
 */
export const rate = it => (it.per_minute ? `${it.per_minute < 0.1 ? '<0.1' : count(it.per_minute)}/min` : `${count(it.count)} total`);

/**
 * The address of the page with the map around one party.
 * @type {(id: string) => string}
 */
export const addressOf = id => `?${id ? new URLSearchParams({ map: id }) : ''}`;

/**
 * @param {Picture} picture
 * @param {number} scale
 * @param {string} focus The id of the party that the map is about.
 * @param {string} pointed The id of the party whose arrows stand out.
 */
export function draw(picture, scale, focus, pointed) {
  const { width, height, boxes, arrows } = picture;
  const lit = arrows.filter(arrow => [arrow.from, arrow.to].some(end => boxes[end].party.id === pointed));
  const near = new Set(lit.flatMap(arrow => [arrow.from, arrow.to]));
  /** @type {(arrow: Arrow) => string} */
  const style = arrow => `${VERDICTS[arrow.verdict][0]} ${!lit.length ? '' : lit.includes(arrow) ? 'lit' : 'faint'}`;
  /** @type {(arrow: Arrow) => boolean} */
  const hasRate = arrow => !picture.is_crowded || arrow.verdict !== 'allowed' || lit.includes(arrow);
  const paths = routes(picture);
  const lines = arrows.map((arrow, index) => svg('g', { class: `arrow ${style(arrow)}`, 'stroke-width': thickness(arrow) },
    svg('path', { d: paths[index][0] }), svg('path', { d: paths[index][1], class: 'head' })));
  // Tab goes through the boxes from the clients to the servers.
  const order = [...boxes.keys()].sort((one, other) => {
    const [first, second] = [one, other].map(index => turned(picture, boxes[index].place));
    return first.x - second.x || first.y - second.y;
  });
  const size = { width: Math.floor(width * scale), height: Math.floor(height * scale), viewBox: `0 0 ${width} ${height}` };
  return svg('svg', { ...size, class: 'picture', role: 'group', 'aria-label': 'The map. The table below lists its connections.' },
    svg('g', { 'aria-hidden': 'true' }, lines, arrows.map(arrow => label(arrow, boxes, style(arrow), hasRate(arrow)))),
    order.map(index => box(boxes[index], boxes[index].party.id === focus, lit.length > 0 && !near.has(index))));
}

/**
 * A line gets thicker with each power of ten of its rate.
 * @type {(arrow: Arrow) => number}
 */
const thickness = ({ lines }) => 1 + 0.4 * Math.min(4, Math.floor(Math.log10(lines.reduce((sum, line) => sum + line.per_minute, 1))));

/** @type {(box: PartyBox, isChosen: boolean, isFaint: boolean) => Element} */
function box({ party, members, inside, place }, isChosen, isFaint) {
  const { width, height } = place;
  const style = `${isChosen ? 'chosen' : ''} ${isFaint ? 'faint' : ''}`;
  const isWorkload = WORKLOADS.includes(party.kind);
  const groups = { project: plural(members, 'service'), names: plural(members, 'name'), addresses: `${members} addresses` };
  const note = /** @type {Record<string, string>} */ (groups)[party.kind] || party.project || KINDS[party.kind];
  const fault = inside && `${count(inside[1])} ${inside[0] === 'denied' ? 'denied' : 'would deny'}`;
  const outline = { width, height, rx: isWorkload ? 6 : 22 };
  const title = `${party.name}, ${note}${fault ? `, ${fault} inside` : ''}`;
  const link = { href: addressOf(party.id), 'data-party': party.id, 'aria-label': title };
  return svg('a', { ...link, class: `party ${isWorkload ? 'workload' : 'foreign'} ${style}`, transform: corner(place) },
    svg('title', {}, title),
    members > 1 && svg('rect', { ...outline, x: 4, y: 4 }),
    svg('rect', outline),
    svg('text', { x: width / 2, y: 19, class: 'title' }, fitted(party.name, width - 16, '600 13px')),
    svg('text', { x: width / 2, y: 34 }, fitted(note, width - 16, '11.5px')),
    inside && svg('g', { class: VERDICTS[inside[0]][0] }, mark(inside[0], width / 2, 50, fault || '')));
}

/** @type {(arrow: Arrow, boxes: PartyBox[], style: string, hasRate: boolean) => Element} */
function label({ from, to, verdict, lines, label: place }, boxes, style, hasRate) {
  const first = verdict === 'allowed' ? 0 : 1;
  const rates = lines.map(line => (hasRate ? ` · ${rate(line)}` : ''));
  const word = verdict === 'denied' ? 'denied' : 'would deny';
  const widths = lines.map((line, row) => measure(line.ports + rates[row], '12px'));
  const width = 8 + Math.max(first * (measure(word, '600 11.5px') + 18), ...widths);
  return svg('g', { class: `label ${style}`, transform: corner({ ...place, width }) },
    svg('title', {}, `${boxes[from].party.name} → ${boxes[to].party.name}`, lines.map(line => `\n${line.ports} · ${rate(line)}`)),
    svg('rect', { width, height: place.height, rx: 5 }),
    first > 0 && mark(verdict, width / 2, 14, word),
    lines.map((line, row) => svg('text', { x: width / 2, y: 14 + (first + row) * LINE_HEIGHT },
      svg('tspan', { class: 'port' }, line.ports), rates[row])));
}

/**
 * A verdict's icon with a text, around `x`.
 * @type {(verdict: Verdict, x: number, y: number, text: string) => Element}
 */
function mark(verdict, x, y, text) {
  const left = x - measure(text, '600 11.5px') / 2 - 8;
  return svg('g', { class: 'fault' },
    svg('g', { transform: `translate(${left} ${y - 10.5}) scale(0.8)` }, [...icon(VERDICTS[verdict][0]).children]),
    svg('text', { x: x + 8, y }, text));
}

/** @type {(place: Rectangle) => string} */
const corner = ({ x, y, width, height }) => `translate(${x - width / 2} ${y - height / 2})`;

/** @type {(text: string, font: string) => number} */
function measure(text, font) {
  if (!ruler) return 0;
  ruler.font = `${font} system-ui, sans-serif`;
  return Math.ceil(ruler.measureText(text).width);
}

/**
 * Cuts the middle out of a long name. The end of a DNS name says whose it is.
 * @type {(text: string, room: number, font: string) => string}
 */
function fitted(text, room, font) {
  let shown = text;
  for (let kept = Math.min(text.length - 1, 40); kept > 3 && measure(shown, font) > room; kept--) {
    shown = `${text.slice(0, Math.floor(kept / 3))}…${text.slice(Math.floor(kept / 3) - kept)}`;
  }
  return shown;
}

/**
 * A rectangle as it would be if the layers followed each other to the right.
 * @type {(picture: Picture, place: Rectangle) => Rectangle}
 */
const turned = (picture, it) => (picture.is_vertical ? { x: it.y, y: it.x, width: it.height, height: it.width } : it);

/**
 * The line and the head of each arrow. A line runs straight through each layer and bends only between layers, so it crosses no box.
 * @type {(picture: Picture) => [line: string, head: string][]}
 */
function routes(picture) {
  const places = picture.boxes.map(it => turned(picture, it.place));
  const labels = picture.arrows.map(it => turned(picture, it.label));
  const obstacles = [...places, ...labels];
  /**
   * How far the boxes and labels of a layer reach out of its middle, between two points of a line.
   * @type {(layer: number, one: number, other: number) => number}
   */
  const reach = (layer, one, other) => Math.max(0, ...obstacles
    .filter(({ x, y, height }) => x === layer && Math.abs(2 * y - one - other) <= height + Math.abs(one - other))
    .map(({ width }) => width / 2));
  const ways = picture.arrows.map(it => it.points.map(([x, y]) => /** @type {Point} */ (picture.is_vertical ? [y, x] : [x, y])));
  const ends = picture.arrows.flatMap(({ from, to }, arrow) =>
    (from === to ? [] : [{ arrow, box: from, next: ways[arrow][0] }, { arrow, box: to, next: ways[arrow][ways[arrow].length - 1] }]));
  ends.sort((one, other) => one.next[1] - other.next[1]);

  /**
   * Where an arrow touches a box. The arrows of one side are spread over it.
   * @type {(arrow: number, box: number, side: number) => Point}
   */
  function anchor(arrow, box, side) {
    const { x, y, width, height } = places[box];
    const all = ends.filter(end => end.box === box && Math.sign(end.next[0] - x) === side);
    const step = Math.min(12, (height - (WORKLOADS.includes(picture.boxes[box].party.kind) ? 14 : 26)) / Math.max(1, all.length - 1));
    const stack = side > 0 && picture.boxes[box].members > 1 ? 4 : 0;
    return [x + side * (width / 2 + stack), y + step * (all.findIndex(end => end.arrow === arrow) - (all.length - 1) / 2)];
  }
  /** @type {(along: number, across: number) => string} */
  const at = (along, across) => (picture.is_vertical ? [across, along] : [along, across]).map(it => it.toFixed(1)).join(',');

  return picture.arrows.map(({ from, to }, arrow) => {
    if (from === to) {
      const [x, side, far] = [places[from].x, places[from].y + places[from].height / 2, labels[arrow].y];
      const half = Math.min(14, places[from].width / 2 - 8);
      return [`M${at(x - half, side)}L${at(x - half, far)}L${at(x + half, far)}L${at(x + half, side + HEAD)}`,
        `M${at(x + half, side)}L${at(x + half - 4, side + HEAD)}L${at(x + half + 4, side + HEAD)}z`];
    }
    const way = Math.sign(places[to].x - places[from].x);
    const [start, tip] = [anchor(arrow, from, way), anchor(arrow, to, -way)];
    /** @type {Point[]} */
    const stops = [[places[from].x, start[1]], ...ways[arrow], [places[to].x, tip[1]]];
    const curves = stops.slice(1).map(([x, y], index) => {
      const [formerX, formerY] = stops[index];
      const leaves = formerX + way * (reach(formerX, formerY, y) + 4);
      const enters = x - way * (reach(x, formerY, y) + (index === stops.length - 2 ? HEAD + 4 : 0));
      const middle = (leaves + enters) / 2;
      return `L${at(leaves, formerY)}C${at(middle, formerY)} ${at(middle, y)} ${at(enters, y)}`;
    });
    const neck = tip[0] - way * HEAD;
    return [`M${at(...start)}${curves.join('')}L${at(neck, tip[1])}`, `M${at(...tip)}L${at(neck, tip[1] - 4)}L${at(neck, tip[1] + 4)}z`];
  });
}

// The section that shows who talks to whom. It loads its own document, and only while it is on the screen.

import { html, show, svg } from './dom.js';
import { byName, count, duration, plural } from './format.js';
import { VERDICTS, addressOf, draw, rate } from './picture.js';
import { cell, heading, icon, note, number, shortened, state, table } from './widgets.js';

/** @typedef {import('./types.js').ConnectionMap} ConnectionMap */
/** @typedef {import('./types.js').Party} Party */
/** @typedef {import('./types.js').Verdict} Verdict */
/** @typedef {import('./types.js').View} View */
/** @typedef {import('./dom.js').Child} Child */

const INTERVAL_MS = 4000;
const TIMEOUT_MS = 20000;
/** Somebody who types a search gets one map, and not one for each letter. */
const TYPING_MS = 200;
/** At this scale, the smallest text has 10 pixels. A picture that is still too wide scrolls, unless the visitor wants to see all of it. */
const MIN_SCALE = 0.87;

const section = /** @type {HTMLElement} */ (document.getElementById('map'));
/** @type {View} */
let view;
/** @type {?ConnectionMap} */
let map = null;
/** The query of the latest request. */
let asked = '';
/** @type {?AbortController} */
let request = null;
let timer = 0;
let failure = '';
let isOnScreen = false;
let onlyDenied = false;
let showsAll = false;
/** The width of the picture on the screen. */
let shownWidth = 0;
/** The id of the party that has the pointer or the keyboard's focus. */
let pointed = '';
/** Whether the visitor has gone to another part of the map, which has not come yet. */
let isMoving = false;

/** The address holds the party in focus, so that the browser's Back works. A search looks everywhere. */
const focus = () => (view.query ? '' : new URLSearchParams(location.search).get('map') || '');

/** The width that the picture may take. */
const room = () => section.clientWidth - 2 * parseFloat(getComputedStyle(section).paddingLeft);

const query = () =>
  String(new URLSearchParams({ focus: focus(), search: view.query, denied: onlyDenied ? '1' : '', width: room().toFixed() }));

/**
 * @param {View} shared
 * @param {() => void} endSearch
 */
export function startMap(shared, endSearch) {
  view = shared;
  render();
  new IntersectionObserver(entries => {
    isOnScreen = entries[entries.length - 1].isIntersecting;
    load();
  }).observe(section);
  document.addEventListener('visibilitychange', load);
  addEventListener('resize', showMap);
  section.addEventListener('click', event => {
    const party = partyOf(event.target);
    if (party === null || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    history.pushState(null, '', addressOf(party));
    [isMoving, pointed] = [true, ''];
    endSearch();
    section.scrollIntoView({ block: 'nearest' });
    load();
  });
  section.addEventListener('change', ({ target }) => {
    if (!(target instanceof HTMLInputElement)) return;
    if (target.name === 'denied') onlyDenied = target.checked;
    else showsAll = target.checked;
    showMap();
  });
  for (const kind of ['mousemove', 'focusin']) section.addEventListener(kind, ({ target }) => point(target));
  for (const kind of ['mouseleave', 'focusout']) section.addEventListener(kind, () => point(null));
}

/** Shows the map, and loads another one if the visitor has chosen something else. */
export function showMap() {
  render();
  if (query() === asked) return;
  clearTimeout(timer);
  timer = setTimeout(load, TYPING_MS);
}

async function load() {
  clearTimeout(timer);
  if (!isOnScreen || document.hidden) return;
  request?.abort();
  const own = (request = new AbortController());
  setTimeout(() => own.abort(new Error('timeout')), TIMEOUT_MS);
  asked = query();
  try {
    const response = await fetch(`map.json?${asked}`, { signal: own.signal });
    const text = await response.text();
    if (!response.ok) throw new Error(text.split('\n')[0]);
    [map, failure] = [JSON.parse(text), ''];
  } catch (error) {
    if (own !== request) return;
    failure = error instanceof Error ? error.message : String(error);
  }
  clearTimeout(timer);
  timer = setTimeout(load, query() === asked ? INTERVAL_MS : TYPING_MS);
  render();
  if (isMoving) arrive();
}

/** Brings the keyboard and the eye to the start of a new picture. */
function arrive() {
  isMoving = false;
  document.getElementById('trail')?.focus({ preventScroll: true });
  section.querySelector('.chosen')?.scrollIntoView({ block: 'nearest', inline: 'center' });
  if (section.getBoundingClientRect().top < 0) section.scrollIntoView();
}

/** @type {(target: ?EventTarget) => ?string} */
const partyOf = target => (target instanceof Element ? target.closest('[data-party]')?.getAttribute('data-party') ?? null : null);

/** @param {?EventTarget} target */
function point(target) {
  const party = (target instanceof SVGElement && partyOf(target)) || '';
  if (party === pointed) return;
  pointed = party;
  render();
}

function render() {
  const warnings = [...(failure ? [`The map cannot be updated (${failure}).`] : []), ...(map ? map.warnings : [])];
  show('map', [
    heading('Who talks to whom', 'containers that are being learned or have a policy'),
    html('div', { class: 'warnings' }, warnings.map(text => html('p', { class: 'warning' }, icon('warning'), text))),
    ...(map ? content(map) : [!failure && note('Loading…')]),
  ]);
  startAtClients();
}

/** A new picture that runs downwards may have nothing at its left edge, so it is scrolled to its first box. */
function startAtClients() {
  const frame = section.querySelector('.picture')?.parentElement;
  const first = frame?.querySelector('.party');
  if (!frame || !first) return;
  if (frame.scrollLeft === 0 && frame.scrollWidth !== shownWidth) {
    const box = first.getBoundingClientRect();
    frame.scrollLeft += box.left + box.width / 2 - frame.getBoundingClientRect().left - frame.clientWidth / 2;
  }
  shownWidth = frame.scrollWidth;
}

/** @type {(start: string) => Element} */
const instructions = start => html('p', { class: 'muted note' }, start,
  html('code', {}, 'overlayctl policy learn project=NAME'), ' or ', html('code', {}, 'overlayctl policy learn all'), '. ',
  html('code', {}, 'overlayctl connections'), ' prints the same list.');

/** @type {(map: ConnectionMap) => Child[]} */
function content(map) {
  if (!map.total) return [instructions('No connections are recorded. To see them, run ')];
  const { picture, chosen } = map;
  const fit = Math.min(1, room() / (picture.width || 1));
  const scale = showsAll ? fit : Math.max(fit, MIN_SCALE);
  const tools = html('div', { class: 'tools' }, trail(map), html('span', { class: 'verdicts' }, verdicts(map)),
    checkbox('denied', 'Only denied', onlyDenied), fit < MIN_SCALE && checkbox('fit', 'Fit to screen', showsAll));
  const more = instructions('To see more containers, run ');
  if (!chosen) return [tools, note(onlyDenied ? 'No connection here is denied, or would be.' : 'No connection matches.'), more];
  return [
    tools,
    html('div', { class: failure ? 'scroll stale' : 'scroll' }, draw(picture, scale, focus(), pointed)),
    legend(picture.is_crowded),
    html('div', {}, omissions(map)),
    ...list(map),
    more,
  ];
}

/** @type {(name: string, text: string, isOn: boolean) => Element} */
const checkbox = (name, text, isOn) => html('label', {}, html('input', { type: 'checkbox', name, ...(isOn && { checked: '' }) }), text);

/** @type {(id: string, ...children: Child[]) => Element} */
const partyLink = (id, ...children) => html('a', { href: addressOf(id), 'data-party': id }, children);

/** @type {(map: ConnectionMap) => Element} */
function trail(map) {
  const steps = [{ id: '', name: 'Everything' }, ...map.trail];
  if (view.query) steps.push({ id: '', name: `“${view.query}”` });
  else if (focus() && !map.trail.length && !map.chosen) steps.push({ id: '', name: focus() });
  const here = html('strong', { 'aria-current': 'location' }, steps[steps.length - 1].name);
  return html('nav', { id: 'trail', tabindex: -1, 'aria-label': 'Part of the map' },
    steps.slice(0, -1).flatMap(({ id, name }) => [partyLink(id, name), ' › ']), here);
}

/** @type {(map: ConnectionMap) => Child[]} */
const verdicts = map => Object.entries(VERDICTS).map(([verdict, [level, text]]) => {
  const connections = map.verdicts[/** @type {Verdict} */ (verdict)];
  return !!connections && state(level, `${connections.toLocaleString('en')} ${text.toLowerCase()}`);
});

/** @param {boolean} isCrowded */
function legend(isCrowded) {
  /** @type {(text: string, ...shapes: Element[]) => Element} */
  const entry = (text, ...shapes) => html('span', {}, svg('svg', { width: 32, height: 16, 'aria-hidden': 'true' }, shapes), text);
  /** @type {(kind: string, ...shapes: import('./dom.js').Attributes[]) => Element} */
  const party = (kind, ...shapes) =>
    svg('g', { class: `party ${kind}` }, shapes.map(shape => svg('rect', { x: 3, y: 2, width: 24, height: 11, rx: 2, ...shape })));
  return html('div', { class: 'legend' },
    Object.values(VERDICTS).reverse().map(([level, text]) => entry(text.toLowerCase(),
      svg('g', { class: `arrow ${level}` }, svg('path', { d: 'M0 8h23' }), svg('path', { d: 'M31 8l-8-4v8z', class: 'head' })))),
    entry('containers', party('workload', {})), entry('outside', party('foreign', { rx: 6 })),
    entry('group', party('workload', { x: 6, y: 4 }, { y: 1 })),
    html('span', {}, isCrowded ? 'Point at a box for its rates, or click it to see its part.' : 'Click a box to see only its part.'));
}

/** @type {(map: ConnectionMap) => Child[]} */
function omissions({ omitted, chosen, left_out: leftOut }) {
  if (!leftOut) return [];
  const [shown, more] = shortened(view, 'omitted', [...omitted].sort((one, other) => byName(one.name, other.name)), 24);
  return [
    html('p', { class: 'note' }, icon('warning'),
      `The picture has no room for ${leftOut.toLocaleString('en')} of ${plural(chosen, 'connection')}. `,
      'It prefers the denied and the most used ones. To see the others, click a name or search for it.'),
    html('p', { class: 'omitted' }, shown.map(party => partyLink(party.id, party.name)), more),
  ];
}

/** @type {(map: ConnectionMap) => Child[]} */
function list({ rows, chosen }) {
  const [shown, more] = shortened(view, 'map', rows, 5);
  /** @type {(party: Party) => Element} */
  const end = party => cell(partyLink(party.id, party.project && html('span', { class: 'muted' }, `${party.project} / `), party.name));
  return [
    table(['From', 'To', 'Port', 'Verdict', '#New', '#Total', '#Last seen'], shown.map(row =>
      html('tr', {}, end(row.from), end(row.to), cell(row.port || 'name lookup'), cell(state(...VERDICTS[row.verdict])),
        number(row.per_minute ? rate(row) : '–'), number(count(row.count)), number(`${duration(row.age)} ago`)))),
    more,
    shown.length === rows.length && rows.length < chosen && note(`These are the first ${rows.length} of ${plural(chosen, 'connection')}.`),
  ];
}

// Loads the agent's documents again and again, and shows them. A page that nobody sees asks for nothing.

import { addresses } from './addresses.js';
import { cluster } from './cluster.js';
import { connections } from './connections.js';
import { show } from './dom.js';
import { findings, verdict } from './findings.js';
import { journal } from './journal.js';
import { showMap, startMap } from './map.js';
import { showPaths } from './paths.js';
import { results } from './search.js';
import { services } from './services.js';
import { icon } from './widgets.js';

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 20000;
/** A large document is loaded less often, so that it takes at most 200 kB/s. */
const BYTES_PER_MS = 200;

const input = /** @type {HTMLInputElement} */ (document.getElementById('search'));
/** @type {import('./types.js').View} */
const view = { query: '', expanded: new Set() };
/** @type {?import('./types.js').Overview} */
let overview = null;
/** @type {import('./types.js').Matrix | null} */
let matrix = null;
/** @type {import('./types.js').Endpoint[] | null} */
let endpoints = null;
/** @type {import('./types.js').Journal | null} */
let lastDay = null;
/**
 * When each document is to be loaded next.
 * @type {Record<string, number>}
 */
const due = {};
let updated = '';

function render() {
  if (!overview) return;
  document.title = `${verdict(overview)[1]} · Overlay`;
  show('viewpoint', [`as ${overview.node} sees it · updated ${updated}`]);
  show('findings', findings(overview, view));
  show('results', endpoints ? results(endpoints, view) : []);
  show('cluster', cluster(overview, view));
  if (matrix) showPaths(matrix, overview.nodes, view);
  showMap();
  show('services', services(overview, view));
  show('addresses', addresses(overview, view));
  show('connections', connections(overview, view));
  show('journal', lastDay ? journal(lastDay, view) : []);
}

/**
 * Returns a document if its time has come, or else the former one.
 * @template T
 * @param {string} name
 * @param {T} former
 * @returns {Promise<T>}
 */
async function load(name, former) {
  if (performance.now() < (due[name] || 0)) return former;
  const request = new AbortController();
  setTimeout(() => request.abort(new Error('timeout')), TIMEOUT_MS);
  const response = await fetch(name, { signal: request.signal });
  const text = await response.text();
  if (!response.ok) throw new Error(text.split('\n')[0]);
  due[name] = performance.now() + text.length / BYTES_PER_MS;
  return JSON.parse(text);
}

async function loadEndpoints() {
  if (view.query) endpoints = await load('endpoints.json', endpoints);
}

async function update() {
  const loaded = await load('overview.json', overview);
  if (loaded !== overview) updated = new Date().toLocaleTimeString('en-GB');
  overview = loaded;
  // The findings do not wait for the larger documents.
  render();
  matrix = await load('paths.json', matrix);
  lastDay = await load('journal.json', lastDay);
  await loadEndpoints();
  render();
}

/**
 * Old numbers must not pass for current ones.
 * @param {unknown} error
 */
function showOutage(error) {
  const cause = error instanceof Error ? error.message : String(error);
  const age = updated ? `What you see is from ${updated}.` : '';
  document.title = 'No answer · Overlay';
  show('outage', [icon('error'), `The agent does not answer (${cause}). ${age} This page keeps trying.`]);
}

async function poll() {
  if (!document.hidden) await update().then(() => show('outage', []), showOutage);
  setTimeout(poll, INTERVAL_MS);
}

/** @param {string} text */
function search(text) {
  const begins = !view.query;
  view.query = text.trim().toLowerCase();
  render();
  if (begins) loadEndpoints().then(render, showOutage);
}

/** The address holds the search, so that names can be links. */
function searchFromAddress() {
  input.value = new URLSearchParams(`text=${location.hash.slice(1)}`).get('text') || '';
  search(input.value);
}

input.addEventListener('input', () => {
  history.replaceState(null, '', `#${encodeURIComponent(input.value)}`);
  search(input.value);
});
addEventListener('popstate', searchFromAddress);
addEventListener('hashchange', () => scrollTo(0, 0));
addEventListener('click', ({ target }) => {
  const key = target instanceof HTMLElement && target.dataset.expand;
  if (!key) return;
  if (!view.expanded.delete(key)) view.expanded.add(key);
  render();
});
startMap(view, () => search((input.value = '')));
searchFromAddress();
poll();

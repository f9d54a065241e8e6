// The services with their plots and their backends. Those in trouble come first.

import { OUTCOME_COLUMNS, outcomeCells } from './connections.js';
import { html, svg } from './dom.js';
import { byName, bytes, count, duration, label, plural } from './format.js';
import { cell, heading, link, matches, note, number, shortened, state, table } from './widgets.js';

/** @typedef {import('./types.js').Service} Service */
/** @typedef {import('./types.js').Backend} Backend */
/** @typedef {import('./types.js').History} History */
/** @typedef {import('./types.js').Level} Level */
/** @typedef {import('./types.js').View} View */

const COLUMNS = ['Backend', 'State', 'Node', '#Weight', '#Open', '#Connections', '#Received', ...OUTCOME_COLUMNS];
const ORDER = ['error', 'warning', 'ok', 'idle'];

/** @type {(overview: import('./types.js').Overview, view: View) => import('./dom.js').Child[]} */
export function services(overview, view) {
  const found = overview.services.filter(it => isNamed(it, view) || it.backends.some(backend => isFound(backend, view)));
  found.sort((one, other) => ORDER.indexOf(levelOf(one)) - ORDER.indexOf(levelOf(other)) || byName(one.name, other.name));
  const [shown, more] = shortened(view, 'services', found, 4);
  return [
    heading('Services', 'what clients send, added up over all nodes'),
    !found.length && note(view.query ? 'No service matches.' : 'There are none. "overlayctl service create" makes one.'),
    ...shown.map(it => service(it, overview.history, view)),
    more,
  ];
}

/** @type {(service: Service, view: View) => boolean} */
const isNamed = (service, view) => matches(view, [service.name, ...service.networks, ...service.addresses, ...service.ports]);

/** @type {(backend: Backend, view: View) => boolean} */
const isFound = (backend, view) => matches(view, [backend.name, backend.node, ...backend.addresses]);

/** @type {(backend: Backend) => boolean} */
const isEjected = ({ standby }) => standby !== null && standby.startsWith('ejected');

/** @type {(backend: Backend) => [Level, string]} */
function stateOf(backend) {
  const { state, standby, health } = backend;
  if (state === 'active' && standby) return ['warning', isEjected(backend) ? 'Ejected' : 'Standby'];
  if (state === 'active') return [health && health.error ? 'warning' : 'ok', 'Active'];
  return [state === 'unhealthy' ? 'error' : 'idle', label(state)];
}

/** @type {(service: Service) => Level} */
function levelOf({ backends, wanted }) {
  const levels = backends.map(backend => stateOf(backend)[0]);
  if (!backends.some(backend => backend.state === 'active')) return wanted || levels.includes('error') ? 'error' : 'idle';
  return levels.includes('error') || levels.includes('warning') || backends.length < (wanted || 0) ? 'warning' : 'ok';
}

/** @type {(service: Service, history: History, view: View) => Element} */
function service(service, history, view) {
  const { name, backends, rates } = service;
  const active = backends.filter(backend => backend.state === 'active' && !isEjected(backend)).length;
  const expected = Math.max(backends.length, service.wanted || 0);
  const found = backends.filter(backend => isNamed(service, view) || isFound(backend, view));
  found.sort((one, other) => ORDER.indexOf(stateOf(one)[0]) - ORDER.indexOf(stateOf(other)[0]) || byName(one.name, other.name));
  const [shown, more] = shortened(view, `service ${name}`, found, 8);
  /** @type {(column: number) => number[]} */
  const series = column => Array.from({ length: history.known }, (_, step) => (rates[step] || [])[column] || 0);
  const drops = Object.entries(service.drops).map(([reason, packets]) => `${reason} ${count(packets)}`);
  const facts = [...service.ports.slice(0, 6), ...service.addresses.slice(0, 4)];
  return html('article', { class: 'card service', 'data-service': name },
    html('div', { class: 'heading' },
      html('h3', {}, link(name)),
      state(levelOf(service), expected ? `${active} of ${plural(expected, 'backend')} active` : 'No backends'),
      html('span', { class: 'muted since' }, `${facts.join(' · ')} in ${service.networks.join(', ')}`)),
    html('div', { class: 'plots' },
      plot('New connections', series(0), count, history, 'traffic'),
      plot('Received', series(1), bytes, history, 'traffic'),
      plot('Dropped packets', series(2), count, history, 'drops')),
    backends.length > 0 && table(COLUMNS, [...shown.map(row), backends.length > 1 && total(backends)]),
    more,
    service.outlook !== null && note(service.outlook),
    drops.length > 0 && note(`Dropped packets so far: ${drops.join(', ')}`));
}

/** @type {(backend: Backend) => Element} */
function row(backend) {
  const { health } = backend;
  const [level, text] = stateOf(backend);
  const check = health ? `${health.error || label(health.state)}, for ${duration(health.seconds)}` : 'No check';
  return html('tr', { class: level },
    cell(link(backend.name), html('small', { title: backend.addresses.join(', ') }, backend.addresses[0])),
    cell(state(level, text), html('small', {}, backend.standby || check)), cell(link(backend.node)),
    number(String(backend.weight)), numbers([backend]));
}

/** @type {(backends: Backend[]) => Element} */
const total = backends => html('tr', { class: 'total' }, html('td', { colspan: 4 }, 'Total'), numbers(backends));

/** @type {(backends: Backend[]) => Element[]} */
function numbers(backends) {
  /** @type {(value: (backend: Backend) => number) => number} */
  const sum = value => backends.reduce((sum, backend) => sum + value(backend), 0);
  /** @type {(format: (value: number) => string, rate: number, total: number) => Element} */
  const traffic = (format, rate, total) =>
    html('td', { class: 'number' }, `${format(rate)}/s`, html('small', {}, `${format(total)} total`));
  return [number(count(sum(it => it.open))), traffic(count, sum(it => it.rate[0]), sum(it => it.flows)),
    traffic(bytes, sum(it => it.rate[1]), sum(it => it.bytes)), ...outcomeCells(backends.map(it => it.outcomes))];
}

/**
 * @param {string} title
 * @param {number[]} values Per second, the newest first.
 * @param {(value: number) => string} format
 * @param {History} history
 * @param {string} kind
 */
function plot(title, values, format, { steps, seconds }, kind) {
  const [peak, width, height] = [Math.max(0, ...values), steps - 1, 40];
  const points = values.map((value, step) => `${width - step},${(height - (0.92 * height * value) / (peak || 1)).toFixed(1)}`);
  const now = values.length ? `${format(values[0])}/s` : 'unknown';
  return html('figure', { class: peak ? kind : 'quiet' },
    html('figcaption', {}, html('span', { class: 'muted' }, title), html('strong', {}, now),
      peak > 0 && html('small', { class: 'since' }, `peak ${format(peak)}/s`)),
    svg('svg', { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: ${now}` },
      svg('polygon', { points: `${width},${height} ${points.join(' ')} ${width + 1 - values.length},${height}` }),
      svg('polyline', { points: points.join(' ') })),
    html('div', { class: 'axis' }, html('small', {}, `${duration(steps * seconds)} ago`), html('small', {}, 'now')));
}

// What has become of TCP connections at the nodes' published ports and on their ways out, and the endpoints' dropped packets.

import { html } from './dom.js';
import { count, roundTrip } from './format.js';
import { cell, heading, link, matches, number, shortened, table } from './widgets.js';

/** @typedef {import('./types.js').Outcomes} Outcomes */

export const OUTCOME_COLUMNS = ['#Answered', '#Refused', '#Unanswered', '#Answer time'];

/**
 * The cells for the sum of some outcomes.
 * @type {(all: Outcomes[]) => Element[]}
 */
export function outcomeCells(all) {
  /** @type {(key: keyof Outcomes) => number} */
  const sum = key => all.reduce((sum, outcomes) => sum + outcomes[key], 0);
  /** @type {(failures: number) => Element} */
  const failed = failures => html('td', { class: failures ? 'number failed' : 'number' }, count(failures));
  const time = sum('answered') ? roundTrip(sum('answer_micros') / sum('answered')) : '–';
  return [number(count(sum('answered'))), failed(sum('refused')), failed(sum('unanswered')), number(time)];
}

/** @type {(overview: import('./types.js').Overview, view: import('./types.js').View) => import('./dom.js').Child[]} */
export function connections({ connections }, view) {
  const [ways, moreWays] = shortened(view, 'ways', connections.ways.filter(it => matches(view, [it.node, it.service || ''])), 6);
  const [drops, moreDrops] = shortened(view, 'drops', connections.drops.filter(it => matches(view, [it.node, it.endpoint])), 3);
  if (!ways.length && !drops.length) return [];
  return [
    heading('Connections', 'TCP, since each agent has started'),
    ways.length > 0 && table(['Node', 'Way', '#Attempts', ...OUTCOME_COLUMNS], ways.map(({ node, service, outcomes }) =>
      html('tr', {}, cell(link(node)), service ? cell('In, to ', link(service)) : cell('Out'),
        number(count(outcomes.attempts)), outcomeCells([outcomes])))),
    moreWays,
    drops.length > 0 && table(['Endpoint', 'Node', 'Dropped packets'], drops.map(({ endpoint, node, reasons }) =>
      html('tr', {}, cell(link(endpoint)), cell(link(node)),
        cell(Object.entries(reasons).map(([reason, packets]) => `${reason} ${count(packets)}`).join(', '))))),
    moreDrops,
  ];
}

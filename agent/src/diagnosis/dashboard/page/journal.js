// The findings and changes of the last day, the latest first.

import { html } from './dom.js';
import { withCode } from './findings.js';
import { duration } from './format.js';
import { heading, icon, matches, note, shortened } from './widgets.js';

/** @typedef {import('./types.js').Journal} Journal */
/** @typedef {import('./dom.js').Child} Child */

/** @type {(journal: Journal, view: import('./types.js').View) => Child[]} */
export function journal({ findings, changes }, view) {
  const shown = findings.filter(it => matches(view, [it.summary, it.evidence || '']));
  const [faults, moreFaults] = shortened(view, 'episodes', shown.reverse(), 5);
  const [changed, moreChanges] = shortened(view, 'changes', changes.filter(([, text]) => matches(view, [text])).reverse(), 5);
  return [
    heading('The last day', 'as this node has seen it'),
    html('div', { class: 'columns' },
      html('div', {}, html('h3', {}, 'Findings'),
        faults.length ? html('ol', { class: 'entries' }, faults.map(episode)) : note('There were none.'), moreFaults),
      html('div', {}, html('h3', {}, 'Changes and repairs'),
        changed.length ? html('ol', { class: 'entries' }, changed.map(([time, text]) => entry(time, [text]))) : note('There were none.'),
        moreChanges)),
  ];
}

/** @type {(episode: Journal['findings'][0]) => Element} */
function episode({ severity, summary, evidence, began, ended }) {
  const length = ended === null ? 'goes on' : `lasted ${duration(Math.max(0, ended - began))}`;
  return entry(began, [icon(severity), ...withCode(summary), html('small', {}, evidence ? `${length} · ${evidence}` : length)]);
}

/** @type {(seconds: number, content: Child[]) => Element} */
function entry(seconds, content) {
  const time = new Date(1000 * seconds)
    .toLocaleString('en-GB', { weekday: 'short', hour: '2-digit', minute: '2-digit', second: '2-digit' });
  return html('li', {}, html('time', { class: 'muted' }, time), html('div', {}, content));
}

// The verdict and the findings. A search does not hide them.

import { html } from './dom.js';
import { duration, label, plural } from './format.js';
import { icon, link, shortened } from './widgets.js';

/** @typedef {import('./types.js').Overview} Overview */
/** @typedef {import('./types.js').Finding} Finding */

/** @type {(overview: Overview) => [import('./types.js').Level, string]} */
export function verdict({ findings, nodes }) {
  const errors = findings.filter(finding => finding.severity === 'error').length;
  const warnings = findings.length - errors;
  if (findings.length === 0) return nodes.length ? ['ok', 'No faults found'] : ['unknown', 'This node is in no cluster'];
  const [first, ...others] = findings;
  if (first.kind === 'service_down') {
    return ['error', first.summary + (others.length ? `, and ${plural(others.length, 'more finding')}` : '')];
  }
  const parts = [errors && plural(errors, 'error'), warnings && plural(warnings, 'warning')];
  return [errors ? 'error' : 'warning', parts.filter(Boolean).join(' and ')];
}

/** @type {(overview: Overview, view: import('./types.js').View) => import('./dom.js').Child[]} */
export function findings(overview, view) {
  const [level, text] = verdict(overview);
  const { nodes, networks, services } = overview;
  const endpoints = networks.flatMap(network => Object.values(network.endpoints)).reduce((sum, each) => sum + each, 0);
  const sizes = [plural(nodes.length, 'node'), plural(networks.length, 'network'), plural(services.length, 'service'),
    plural(endpoints, 'endpoint')];
  const sorted = [...overview.findings].sort((one, other) => one.severity.localeCompare(other.severity));
  const [shown, more] = shortened(view, 'findings', sorted, 3);
  return [
    html('div', { class: 'verdict' }, icon(level), html('h1', {}, text), html('span', { class: 'muted' }, sizes.join(' · '))),
    ...shown.map(finding),
    more,
  ];
}

/** @type {(finding: Finding) => Element} */
function finding({ kind, severity, place, summary, evidence, seconds, affected, hint }) {
  const names = [...place.nodes, place.network, place.service, ...place.endpoints].flatMap(name => (name ? [name] : []));
  /** @type {(title: string, lines: string[]) => Element | false} */
  const part = (title, lines) =>
    lines.some(Boolean) && html('div', {}, html('dt', {}, title), lines.map(line => html('dd', {}, withCode(line))));
  return html('article', { class: `card finding ${severity}`, 'data-kind': kind },
    html('div', { class: 'heading' },
      icon(severity),
      html('h3', {}, withCode(summary)),
      html('span', { class: 'places' }, names.slice(0, 6).map(link)),
      html('span', { class: 'muted since' }, label(severity), seconds !== null && ` for ${duration(seconds)}`)),
    html('dl', {}, part('Evidence', evidence), part('Affected', [affected]), part('What to do', [hint])));
}

/**
 * Findings have commands between backticks.
 * @type {(text: string) => import('./dom.js').Child[]}
 */
export const withCode = text => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? html('code', {}, part) : part));

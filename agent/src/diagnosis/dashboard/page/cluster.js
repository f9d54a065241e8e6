// The nodes and the networks. A small cluster is drawn like a map of bus lines; a large one has a tile for each node.

import { html } from './dom.js';
import { byName, count, label, plural } from './format.js';
import { cell, heading, icon, link, matches, note, number, shortened, state, table } from './widgets.js';

/** @typedef {import('./types.js').Overview} Overview */
/** @typedef {import('./types.js').ClusterNode} ClusterNode */
/** @typedef {import('./types.js').Network} Network */
/** @typedef {import('./types.js').View} View */
/** @typedef {import('./dom.js').Child} Child */
/** @typedef {ClusterNode & {level: import('./types.js').Level, text: string}} JudgedNode */

/** The most nodes that get a column. */
const MAX_COLUMNS = 8;
const MAX_COLUMNS_ON_PHONE = 3;
const ORDER = ['error', 'warning', 'unknown', 'idle', 'ok'];
const TRAFFIC = {
  off: 'traffic in clear',
  turning_on: 'encryption is being turned on',
  on: 'traffic encrypted',
  turning_off: 'encryption is being turned off',
};

/** @type {(overview: Overview, view: View) => Child[]} */
export function cluster(overview, view) {
  const all = overview.nodes.map(node => judged(node, overview)).sort((one, other) => byName(one.name, other.name));
  const foundNodes = all.filter(node => matches(view, [node.name, node.address]));
  const foundNetworks = overview.networks.filter(it => matches(view, [it.name, ...it.subnets.map(subnet => subnet.net)]));
  // A node is shown with its networks, and a network with its nodes.
  const nodes = foundNodes.length ? foundNodes : all.filter(node => foundNetworks.some(it => it.endpoints[node.id]));
  const related = foundNetworks.length ? foundNetworks : overview.networks.filter(it => nodes.some(node => it.endpoints[node.id]));
  const [networks, more] = shortened(view, 'networks', related, 8);
  const healthy = `${all.filter(node => node.level === 'ok').length} of ${all.length} nodes healthy`;
  const title = heading('Nodes and networks', `${healthy} · ${TRAFFIC[overview.encryption]}`);
  if (!nodes.length && !networks.length) return [];
  const isPhone = matchMedia('(max-width: 640px)').matches;
  if (nodes.length <= (isPhone ? MAX_COLUMNS_ON_PHONE : MAX_COLUMNS)) return [title, map(nodes, networks), more];
  const [shown, moreNodes] = shortened(view, 'nodes', nodes.sort((a, b) => ORDER.indexOf(a.level) - ORDER.indexOf(b.level)), 48);
  return [title, html('div', { class: 'tiles' }, shown.map(tile)), moreNodes, networks.length > 0 && list(networks), more];
}

/** @type {(node: ClusterNode, overview: Overview) => JudgedNode} */
function judged(node, { findings }) {
  // As in `node ls`, the fault of a container or a service is not one of its node.
  const own = findings.filter(({ place }) => place.nodes.includes(node.name) && !place.service && !place.endpoints.length);
  const worst = own.find(finding => finding.severity === 'error') || own[0];
  if (node.status === 'down') return { ...node, level: 'error', text: 'Down' };
  if (worst) return { ...node, level: worst.severity, text: plural(own.length, 'finding') };
  if (node.status !== 'ready') return { ...node, level: 'idle', text: label(node.status) };
  if (node.availability !== 'active') return { ...node, level: 'idle', text: label(node.availability) };
  return { ...node, level: 'ok', text: 'Ready' };
}

/** @type {(node: ClusterNode) => string} */
const role = node => (node.manager ? 'manager' : `worker${node.nat ? ', behind NAT' : ''}`);

/** @type {(nodes: JudgedNode[], networks: Network[]) => Element} */
function map(nodes, networks) {
  const head = nodes.map(node =>
    html('th', { scope: 'col' }, html('div', { class: `host ${node.level}`, title: `Version ${node.version}` },
      link(node.name), html('small', {}, node.address), html('small', {}, role(node)), state(node.level, node.text))));
  const lines = networks.map(network => html('tr', {},
    html('th', { scope: 'row' }, link(network.name), network.subnets.map(usage)),
    nodes.map(node => {
      const endpoints = network.endpoints[node.id];
      const title = `${plural(endpoints || 0, 'endpoint')} of ${network.name} on ${node.name}`;
      return html('td', { title }, endpoints > 0 && html('span', { class: 'stop' }, count(endpoints)));
    })));
  return html('div', { class: 'scroll' },
    html('table', { class: 'map' }, html('thead', {}, html('tr', {}, cell(), head)), html('tbody', {}, lines)),
    note(networks.length ? 'A circle counts the endpoints of a network on a node.' : 'There is no network to show.'));
}

/** @type {(subnet: Network['subnets'][0]) => Element} */
function usage({ net, used, size }) {
  // Nobody fills a subnet of IPv6's usual size.
  const share = size < 2 ** 24 ? `${count(used)} of ${size.toLocaleString('en')}` : count(used);
  return html('small', {}, html('span', {}, net), ' ', html('span', {}, `· ${share} used`));
}

/** @type {(node: JudgedNode) => Element} */
function tile(node) {
  const title = `${node.name}: ${node.text}, ${role(node)}, ${node.address}, version ${node.version}`;
  return html('div', { class: `tile ${node.level}`, title }, icon(node.level), link(node.name),
    node.manager && html('abbr', { title: 'Manager' }, 'M'));
}

/** @type {(networks: Network[]) => Element} */
function list(networks) {
  return table(['Network', 'Addresses', '#Nodes', '#Endpoints'], networks.map(network => {
    const endpoints = Object.values(network.endpoints);
    return html('tr', {}, cell(link(network.name)), cell(network.subnets.map(usage)), number(count(endpoints.length)),
      number(count(endpoints.reduce((sum, each) => sum + each, 0))));
  }));
}

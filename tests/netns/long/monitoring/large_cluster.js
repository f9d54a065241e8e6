// Makes the page load a cluster of 300 nodes in six racks, which no lab has room for. One node is cut off.

const range = length => [...Array(length).keys()];
const nodes = range(300).map(n => ({
  id: `id${n}`, name: `node-${n}`, address: `10.1.${Math.floor(n / 50)}.${(n % 50) + 1}`, version: '0.1.0', status: 'ready',
  availability: 'active', manager: n < 3, unknown: null,
}));

function path(from, to) {
  if (from === to) return null;
  if (from === 217 || to === 217) return [false, null, 1, null];
  const [one, other] = [from, to].map(n => Math.floor(n / 50));
  const distance = one === other ? 200 : one < 4 === other < 4 ? 1500 : 18000;
  return [true, distance + ((from * to) % 300), from === 40 && to === 130 ? 0.1 : 0, 1500];
}

const outcomes = { attempts: 2e6, answered: 2e6, refused: 0, unanswered: 0, answer_micros: 3e8 };

const backend = service => n => ({
  name: `app-${service}-${n}`, node: `node-${(service + 7 * n) % 300}`, addresses: [`10.9.${service}.${n + 2}`], weight: 1,
  state: 'active', health: { state: 'healthy', seconds: 9000, error: null }, standby: null, open: 40 + n, rate: [12, 90000, 0],
  flows: 2e6, bytes: 3e10, outcomes,
});

const documents = {
  'paths.json': { nodes: nodes.map(node => node.name), rows: range(300).map(from => range(300).map(to => path(from, to))) },
  'endpoints.json': [],
  'journal.json': { findings: [], changes: range(1000).map(n => [1.8e9 + n, `endpoint c${n} has come`]) },
  'overview.json': {
    node: 'node-0', version: '0.1.0', encryption: 'on', nodes, history: { seconds: 5, steps: 60, known: 60 },
    addresses: [{ name: 'front', ips: ['10.1.0.250'], announce: 'arp', nodes: ['node-3'], move: { reason: 'node-failed', seconds: 90 } }],
    connections: { ways: nodes.map(node => ({ node: node.name, service: null, outcomes })), drops: [] },
    findings: [{
      kind: 'data_port_blocked', severity: 'error', place: { nodes: ['node-217'], network: null, service: null, endpoints: [] },
      summary: 'UDP port 4789 is blocked at node-217', evidence: ['299 nodes get no reply'], seconds: 260,
      affected: 'The endpoints on node-217', hint: 'Open the port',
    }],
    networks: range(40).map(n => ({
      name: `net-${n}`, subnets: [{ net: `10.${n + 9}.0.0/16`, used: 900, size: 65533 }],
      endpoints: Object.fromEntries(nodes.map(node => [node.id, 3])),
    })),
    services: range(100).map(n => ({
      name: `app-${n}`, networks: ['net-0'], addresses: [`10.9.${n}.1`], ports: [`${8000 + n}→80/tcp`], drops: {},
      backends: range(30).map(backend(n)), rates: range(60).map(step => [360 + 40 * Math.sin(step / 4), 2.7e6, 0]),
    })),
  },
};
const fetchReal = window.fetch;
window.fetch = async name => (documents[name] ? new Response(JSON.stringify(documents[name])) : fetchReal(name));

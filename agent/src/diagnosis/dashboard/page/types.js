// The documents that the agent makes in `../documents.rs`. Browsers never load this file.

/**
 * @typedef {object} Overview
 * @property {string} node
 * @property {string} version
 * @property {'off' | 'turning_on' | 'on' | 'turning_off'} encryption
 * @property {Finding[]} findings
 * @property {ClusterNode[]} nodes
 * @property {Network[]} networks
 * @property {Service[]} services
 * @property {Connections} connections
 * @property {{name: string, ips: string[], announce: string, nodes: string[], move: {reason: string, seconds: number} | null}[]} addresses
 * @property {History} history
 *
 * @typedef {object} History
 * @property {number} seconds The length of a step.
 * @property {number} steps
 * @property {number} known The steps that were measured.
 *
 * @typedef {object} Finding
 * @property {string} kind
 * @property {'warning' | 'error'} severity
 * @property {{nodes: string[], network: ?string, service: ?string, endpoints: string[]}} place
 * @property {string} summary
 * @property {string[]} evidence
 * @property {?number} seconds
 * @property {string} affected
 * @property {string} hint
 *
 * @typedef {object} ClusterNode
 * @property {string} id
 * @property {string} name
 * @property {string} address
 * @property {string} version
 * @property {string} status
 * @property {string} availability
 * @property {boolean} manager
 * @property {boolean} nat Whether it is behind NAT.
 * @property {?string} unknown Why its paths and its traffic are not known.
 *
 * @typedef {object} Network
 * @property {string} name
 * @property {{net: string, used: number, size: number}[]} subnets
 * @property {Record<string, number>} endpoints Their number by the node's id.
 *
 * @typedef {[flows: number, bytes: number, drops: number]} Rate Per second.
 *
 * @typedef {object} Service
 * @property {string} name
 * @property {string[]} networks
 * @property {string[]} addresses
 * @property {string[]} ports
 * @property {Backend[]} backends
 * @property {?number} wanted How many backends it should have, if it belongs to a project.
 * @property {?string} outlook What its spares do, and whether it depends on one host.
 * @property {Record<string, number>} drops Packets by reason.
 * @property {Rate[]} rates The newest step first. There are none without traffic.
 *
 * @typedef {object} Backend
 * @property {string} name
 * @property {string} node
 * @property {string[]} addresses
 * @property {number} weight
 * @property {string} state
 * @property {?{state: string, seconds: number, error: ?string}} health
 * @property {?string} standby Why other backends are preferred.
 * @property {number} open
 * @property {Rate} rate
 * @property {number} flows
 * @property {number} bytes
 * @property {Outcomes} outcomes
 *
 * @typedef {{attempts: number, answered: number, refused: number, unanswered: number, answer_micros: number}} Outcomes
 *
 * @typedef {object} Connections
 * @property {{node: string, service: ?string, outcomes: Outcomes}[]} ways Without a service, it is the way out.
 * @property {{node: string, endpoint: string, reasons: Record<string, number>}[]} drops
 *
 * @typedef {object} Journal The oldest entries come first. Times are in seconds since the Unix epoch.
 * @property {{severity: 'warning' | 'error', summary: string, evidence: ?string, began: number, ended: ?number}[]} findings
 * @property {[time: number, text: string][]} changes
 *
 * @typedef {[answers: ?boolean, microseconds: ?number, loss: ?number, mtu: ?number]} Path
 * @typedef {{nodes: string[], rows: ((Path | null)[] | null)[]}} Matrix
 *
 * @typedef {object} Endpoint
 * @property {string} name
 * @property {string[]} aliases
 * @property {string} network
 * @property {string} node
 * @property {string[]} addresses
 * @property {string} mac
 *
 * @typedef {object} ConnectionMap Who talks to whom. The core's `Map` describes the fields.
 * @property {Party[]} trail
 * @property {Picture} picture
 * @property {Party[]} omitted
 * @property {{from: Party, to: Party, port: ?string, verdict: Verdict, count: number, per_minute: number, age: number}[]} rows
 * @property {Partial<Record<Verdict, number>>} verdicts
 * @property {number} chosen
 * @property {number} left_out
 * @property {number} total
 * @property {string[]} warnings
 *
 * @typedef {'allowed' | 'would-deny' | 'denied'} Verdict
 * @typedef {'service' | 'container' | 'containers' | 'project'} WorkloadKind
 * @typedef {'name' | 'names' | 'address' | 'addresses' | 'host' | 'outside'} OutsideKind
 * @typedef {{id: string, kind: WorkloadKind | OutsideKind, name: string, project: ?string}} Party
 * @typedef {{width: number, height: number, is_vertical: boolean, is_crowded: boolean, boxes: PartyBox[], arrows: Arrow[]}} Picture
 * @typedef {{x: number, y: number, width: number, height: number}} Rectangle By its centre.
 * @typedef {{party: Party, members: number, inside: ?[Verdict, number], place: Rectangle}} PartyBox
 *
 * @typedef {object} Arrow
 * @property {number} from
 * @property {number} to
 * @property {Verdict} verdict
 * @property {{ports: string, count: number, per_minute: number}[]} lines
 * @property {Rectangle} label
 * @property {[x: number, y: number][]} points
 *
 * @typedef {'ok' | 'warning' | 'error' | 'idle' | 'unknown'} Level
 *
 * @typedef {object} View What the visitor has chosen.
 * @property {string} query The search, in lower case.
 * @property {Set<string>} expanded The lists that are shown whole.
 */

export {};

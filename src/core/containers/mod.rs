//! Containers in networks: their endpoints, their names, and what runtimes see of them.
//!
//! | module | content |
//! |---|---|
//! | [`attach`] | attaching an endpoint: all checks, and the choice of values that the user left out |
//! | [`quarantine`] | the addresses under which other nodes may still know a former container |
//! | [`exposure`] | the endpoint through which a host reaches a network |
//! | [`life`] | the life of a Docker container in a network, as a state machine |
//! | [`docker_ports`] | the ports that Docker itself publishes, and who may use them |
//! | [`holds`] | the endpoints whose new connections wait while their container is replaced |
//! | [`names`] | what the names that containers look up lead to |
//! | [`own_data`] | whether a container of Compose keeps data on its own host |
//! | [`removal`] | whether a network may be removed |
//! | [`catalog`] | the containers of all nodes, as Docker's API shows them to proxies |
//! | [`cni_chain`] | the CNI configuration that runs Overlay's plugin after a pod network |
//! | [`calico`] | whether Calico would take one of Overlay's addresses for the node's own |
//! | [`locks`] | the locks that keep two clients from deploying one project at once |

pub mod attach;
pub mod calico;
pub mod catalog;
pub mod cni_chain;
pub mod docker_ports;
pub mod exposure;
pub mod holds;
pub mod life;
pub mod locks;
pub mod names;
pub mod own_data;
pub mod quarantine;
pub mod removal;

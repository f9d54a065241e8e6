//! The idle timeouts of flows.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigError, time};

/// How many seconds the data path keeps a flow without packets, for each state of the flow. The defaults are those of
/// Linux's connection tracking (`nf_conntrack_tcp_timeout_*`, `nf_conntrack_udp_timeout*`). They are longer than RFC
/// 5382 and RFC 4787 require.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FlowTimeouts {
    /// TCP, after a SYN without a reply.
    #[serde(deserialize_with = "time::seconds")]
    pub tcp_syn: u32,
    /// TCP, after the connection is established.
    #[serde(deserialize_with = "time::seconds")]
    pub tcp_established: u32,
    /// TCP, after one side has sent a FIN.
    #[serde(deserialize_with = "time::seconds")]
    pub tcp_fin: u32,
    /// TCP, after a RST.
    #[serde(deserialize_with = "time::seconds")]
    pub tcp_rst: u32,
    /// UDP and ICMP, after a single packet.
    #[serde(deserialize_with = "time::seconds")]
    pub udp: u32,
    /// UDP and ICMP, after several packets.
    #[serde(deserialize_with = "time::seconds")]
    pub udp_stream: u32,
}

impl Default for FlowTimeouts {
    fn default() -> Self {
        Self {
            tcp_syn: 60,
            tcp_established: 5 * 24 * 3600,
            tcp_fin: 120,
            tcp_rst: 10,
            udp: 30,
            udp_stream: 120,
        }
    }
}

impl FlowTimeouts {
    /// Rejects timeouts of 0, which would end a flow before its first reply.
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let times = [
            ("idle.tcp_syn", self.tcp_syn),
            ("idle.tcp_established", self.tcp_established),
            ("idle.tcp_fin", self.tcp_fin),
            ("idle.tcp_rst", self.tcp_rst),
            ("idle.udp", self.udp),
            ("idle.udp_stream", self.udp_stream),
        ];
        match times.into_iter().find(|(_, seconds)| *seconds == 0) {
            Some((key, _)) => Err(ConfigError::ZeroFlowTimeout { key }),
            None => Ok(()),
        }
    }
}

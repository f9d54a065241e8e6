//! Descriptions of the steps for devices, and of programs, for logs and `overlayctl status`.

use std::fmt;

use super::links::LinkAction;
use super::tables::Program;

impl fmt::Display for LinkAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateVxlan(vxlan) => {
                write!(f, "create the VXLAN device {} on port {}", vxlan.name, vxlan.port)
            }
            Self::CreateGateway(name) => write!(f, "create the gateway device {name}"),
            Self::CreateVeth(veth) => {
                write!(
                    f,
                    "create veth {} with {} in {}",
                    veth.host_ifname,
                    veth.ifname,
                    veth.netns.path.display()
                )
            }
            Self::SetMtu(veth) => write!(
                f,
                "set the MTU of {} and of {} in {} to {}",
                veth.host_ifname,
                veth.ifname,
                veth.netns.path.display(),
                veth.mtu
            ),
            Self::SetGsoMaxSize(veth) => {
                write!(f, "set gso_max_size of both ends of {} to {}", veth.host_ifname, veth.gso_max_size)
            }
            Self::CompleteVeth(veth) => {
                write!(f, "complete {} of {} in {}", veth.ifname, veth.host_ifname, veth.netns.path.display())
            }
            Self::RepairVeth(veth) => write!(f, "repair veth {}", veth.host_ifname),
            Self::UpdateRoutes(veth) => {
                write!(f, "update the routes of {} in {}", veth.ifname, veth.netns.path.display())
            }
            Self::UpdateRules(veth) => write!(f, "update the routing rules in {}", veth.netns.path.display()),
            Self::SetUp(name) => write!(f, "set {name} up"),
            Self::Delete(name) => write!(f, "remove the device {name}"),
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TcEndpoint => "tc_endpoint",
            Self::TcUnderlay => "tc_underlay",
            Self::TcOverlay => "tc_overlay",
            Self::TcVpnGuard => "tc_vpn_guard",
            Self::TcGateway => "tc_gateway",
            Self::TcGuard => "tc_guard",
            Self::TcHost => "tc_host",
            Self::TcClient => "tc_client",
            Self::TcEthernet => "tc_ethernet",
            Self::TcBridgeOut => "tc_bridge_out",
            Self::TcBridgeIn => "tc_bridge_in",
            Self::XdpEntry => "xdp_entry",
            Self::XdpUnderlay => "xdp_underlay",
        })
    }
}

//! `overlayctl capture`

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, value_parser};
use overlay_api::Capture;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CaptureArgs {
    /// Endpoint on this node: a name, NETWORK/NAME, an id, or an id prefix
    #[arg(value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) endpoint: String,
    /// File or named pipe to write to, or "-" for the standard output
    #[arg(short, long, value_name = "FILE")]
    pub(crate) write: PathBuf,
    /// Stop after this number of packets
    #[arg(short, long, value_name = "NUMBER")]
    pub(crate) count: Option<NonZeroU64>,
    /// Capture only the first bytes of each packet [default: the whole packet]
    #[arg(short, long, value_name = "BYTES", value_parser = value_parser!(u32).range(..=i64::from(Capture::MAX_SNAPSHOT_LENGTH)))]
    pub(crate) snapshot_length: Option<u32>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl capture web1 -w web1.pcap
  overlayctl capture web1 -w - | tcpdump -nr - port 5432
  ssh node2 overlayctl capture mynet/web1 -w - | wireshark -k -i -";

//! `overlayctl dashboard`

use std::net::SocketAddr;

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DashboardArgs {
    /// Address and port to serve the page on; everybody who reaches it can read the page [default: 127.0.0.1:7948, or
    /// another port if that is taken]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen: Option<SocketAddr>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl dashboard
  ssh -t -L 7948:127.0.0.1:7948 HOST sudo overlayctl dashboard    # for a browser on your own machine";

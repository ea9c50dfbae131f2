//! The options of `sidelock ui`, its start and its end.

use std::io;
use std::net::SocketAddr;

use tokio::sync::watch;

use super::kubectl::PodTunnel;
use super::{browser, leader, proxy};
use crate::admin_client::Client;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::operator::routing::targets::note_other_clusters;
use crate::cli::print;
use crate::cli::server::listeners;
use crate::cli::server::shutdown::ShutdownSignals;
use crate::config::address::ListenAddress;
use crate::platform::detached;
use crate::ui::is_loopback_host;

/// Open the cluster's web page in a browser, with your certificate
///
/// Serves the leader's page on this machine until Ctrl-C, and prints its URL. The URL contains a secret: with it, any user of
/// this machine can read and break locks with your rights. The browser is $BROWSER, or else the default browser.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Reach the Helm chart's nodes in this namespace through kubectl, and authenticate with the nodes' own certificate
    #[arg(long, value_name = "NAMESPACE")]
    kubernetes: Option<String>,
    /// Pod of any node, for --kubernetes
    #[arg(long, value_name = "NAME", default_value = "sidelock-core-0")]
    pod: String,
    // Not `--http`: in a node's pod, the config file may have that key.
    /// Address of the page, on 127.0.0.1 or [::1]. Port 0 is any free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0")]
    listen: ListenAddress,
    /// Only print the URL
    #[arg(long)]
    no_browser: bool,
    /// Show the page of the given node, even if another one leads
    #[arg(long)]
    this_node: bool,
    /// End with the standard input. `kubectl exec` passes on no signal
    #[arg(long, hide = true)]
    until_eof: bool,
    #[command(flatten)]
    core: CoreEndpoint,
}

pub async fn run(args: Args) -> CommandResult {
    let is_loopback = |it: &SocketAddr| is_loopback_host(&it.to_string());
    if !args.listen.addresses().iter().all(is_loopback) {
        return Err(Failure::usage(
            "--listen must be on 127.0.0.1 or [::1], because the page has your rights",
        ));
    }
    let mut signals = ShutdownSignals::new()?;
    let input_end = async { detached::run(|| io::copy(&mut io::stdin(), &mut io::sink())).await };
    tokio::select! {
        result = connect_and_serve(&args) => result,
        _ = signals.next() => Ok(exit::OK),
        _ = input_end, if args.until_eof => Ok(exit::OK),
    }
}

async fn connect_and_serve(args: &Args) -> CommandResult {
    if let Some(namespace) = &args.kubernetes {
        let (tunnel, server) = PodTunnel::open(namespace, &args.pod, args.this_node).await?;
        return tokio::select! {
            result = serve(args, server) => result,
            result = tunnel.keep_open() => result,
        };
    }
    let node = args.core.client()?;
    // Needs the same right as the page, so what is missing shows on the terminal.
    node.get("/v1/cluster").await?;
    note_other_clusters(&node, "each cluster has its own page").await;
    let (mut tracker, server) = leader::LeaderTracker::new(&args.core, node);
    if !args.this_node {
        tracker.update().await;
    }
    tokio::select! {
        result = serve(args, server) => result,
        never = tracker.follow(), if !args.this_node => match never {},
    }
}

async fn serve(args: &Args, server: watch::Receiver<Client>) -> CommandResult {
    let (address, listener) = listeners::bind(args.listen).await?.remove(0);
    let secret: u128 = rand::random();
    let url = format!("http://{address}/{secret:032x}/ui");
    print::line(&url)?;
    let open = async {
        if !args.no_browser {
            print::note("opening this URL in your browser; press Ctrl-C to stop");
            let Err(error) = browser::open(&url).await;
            print::note(&format!(
                "cannot start a browser ({error}): open the URL yourself"
            ));
        }
    };
    tokio::join!(open, proxy::serve(listener, secret, server));
    Ok(exit::OK)
}

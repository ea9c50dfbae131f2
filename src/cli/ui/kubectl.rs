//! Runs `sidelock ui` in a node's pod, and forwards a port to it. So the nodes' key stays in the pod, and the leader is found
//! by its name inside the cluster.

use std::process::Stdio;
use std::time::Duration;

use reqwest::Url;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::admin_client::{Client, ServerKind};
use crate::cli::exit::{self, CommandResult, Failure};

const LINE_BYTES_MAX: u64 = 1_024;
const RESTART_PAUSE: Duration = Duration::from_millis(200);

pub struct PodTunnel {
    page: RemotePage,
    exec: Child,
    forward: Child,
    server: watch::Sender<Client>,
}

struct RemotePage {
    namespace: String,
    /// `pod/NAME`.
    pod: String,
    url: Url,
}

impl PodTunnel {
    pub async fn open(
        namespace: &str,
        pod: &str,
        this_node: bool,
    ) -> Result<(Self, watch::Receiver<Client>), Failure> {
        let pod = format!("pod/{pod}");
        let mut arguments = vec!["exec", "--stdin", "--container=core", &pod, "--"];
        arguments.extend(["/sidelock", "ui", "--no-browser", "--until-eof"]);
        arguments.extend(this_node.then_some("--this-node"));
        let (exec, line) = start(namespace, &arguments).await?;
        let url = Url::parse(&line).map_err(|_no_url| {
            Failure::unavailable(format_args!(
                "cannot run `sidelock ui` in {pod} of the namespace {namespace}: check --pod, your right to pods/exec, and that its version has this command"
            ))
        })?;
        let namespace = namespace.to_owned();
        let page = RemotePage {
            namespace,
            pod,
            url,
        };
        let (forward, client) = page.forward().await?;
        let (server, receiver) = watch::channel(client);
        Ok((
            Self {
                page,
                exec,
                forward,
                server,
            },
            receiver,
        ))
    }

    /// Fails when the pod is gone. `kubectl port-forward` can also end when one connection is reset, so it is started again.
    pub async fn keep_open(mut self) -> CommandResult {
        // `wait` would close it.
        let _input = self.exec.stdin.take();
        loop {
            let has_ended = tokio::select! {
                _ = self.exec.wait() => true,
                _ = self.forward.wait() => false,
            };
            // Ctrl-C reaches kubectl too. Meanwhile, it ends this process without an error.
            tokio::time::sleep(RESTART_PAUSE).await;
            if has_ended {
                let text = format!("lost the connection to {}", self.page.pod);
                return Err(Failure::unavailable(text));
            }
            let (forward, client) = self.page.forward().await?;
            self.forward = forward;
            self.server.send_replace(client);
        }
    }
}

impl RemotePage {
    /// Other users can reach the forwarded port, but lack the secret of the page.
    async fn forward(&self) -> Result<(Child, Client), Failure> {
        let ports = format!(":{}", self.url.port().unwrap_or_default());
        let arguments = ["port-forward", "--address=127.0.0.1", &self.pod, &ports];
        let (child, line) = start(&self.namespace, &arguments).await?;
        // Forwarding from 127.0.0.1:40001 -> 40002
        let address = line.split(' ').find(|word| word.starts_with("127.0.0.1:"));
        let address = address.ok_or_else(|| {
            Failure::unavailable(format_args!(
                "cannot forward a port to {}: check that it runs, and your right to pods/portforward",
                self.pod
            ))
        })?;
        let url = format!(
            "http://{address}{}",
            self.url.path().trim_end_matches("/ui")
        );
        Ok((child, Client::new(&url, ServerKind::Core, None)?))
    }
}

/// Returns the first line of kubectl's output, which is empty after a failure. Its errors go to the terminal.
async fn start(namespace: &str, arguments: &[&str]) -> Result<(Child, String), Failure> {
    let mut child = Command::new("kubectl")
        .arg(format!("--namespace={namespace}"))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Failure::new(exit::FAILED, format!("cannot start kubectl: {error}")))?;
    let mut output = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let mut line = String::new();
    (&mut output)
        .take(LINE_BYTES_MAX)
        .read_line(&mut line)
        .await?;
    // `port-forward` prints a line for each connection, and would block on a full pipe.
    tokio::spawn(async move { tokio::io::copy(&mut output, &mut tokio::io::sink()).await });
    Ok((child, line.trim().to_owned()))
}

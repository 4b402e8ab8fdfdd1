//! The two nodes of `--memory-only`, on one thread. They have no folders, and a cluster key that only this
//! process knows. Neither restarts by itself: clients must notice that the data are gone.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::os::sockets::Sockets;
use client::Access;
use client::status::{self, Peer};
use cluster::readiness;
use lb::config::LbConfig;
use server::config::ServerConfig;
use storage::replay::ReplayedState;
use tokio_util::sync::CancellationToken;
use transport::ClusterKey;

use super::{load_balancer, sockets};
use crate::data_dir::DataDir;
use crate::options::RawOptions;
use crate::output::CommandResult;
use crate::process::signals;

const LB: &str = "lb-1";
const SERVER: &str = "srv-1";

/// The pause between two questions whether the nodes serve, and the longest wait for an answer.
const ASK_EVERY: Duration = Duration::from_millis(5);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Both nodes, with their ports. Clients wait there until they run.
pub struct MemoryNodes {
    key: ClusterKey,
    lb: LbConfig,
    lb_sockets: Sockets,
    server: ServerConfig,
    server_sockets: Sockets,
}

impl MemoryNodes {
    /// Binds the ports of nodes with these options. `data_dir` has no nodes, and need not exist.
    pub fn bind(
        of_lb: &RawOptions,
        of_server: RawOptions,
        data_dir: &DataDir,
    ) -> CommandResult<Self> {
        let key = ClusterKey::generate();
        let plan = load_balancer::plan(&of_lb.parse()?, data_dir, &data_dir.node(LB))?;
        let first = plan.place.bind_alone(plan.options.listen)?;
        let lb_sockets = load_balancer::bind_others(first, &plan.options)?;
        let mut lb = LbConfig {
            options: plan.raw.settings()?,
            key_in_memory: Some(key.clone()),
            direct: Some(Arc::default()),
            ..plan.options.config(LB, Path::new(""), PathBuf::new())
        };
        lb.clients.allow_shutdown |= !plan.raw.has("enable_shutdown");
        // The log names the keys of slow requests, and mostly ends up in a file.
        lb.clients.log_slow.take_if(|_| !plan.raw.has("log_slow"));

        let of_server = of_server.with_alone().with("join", lb_sockets.peer_address.to_string());
        let plan = super::server::plan(&of_server.parse()?, data_dir, &data_dir.node(SERVER))?;
        let http = sockets::bind_http(
            plan.options.http,
            plan.options.listen.unwrap_or(plan.place.client.0),
        )?;
        let server_sockets = plan.place.bind_alone(plan.options.listen)?.with_http(http);
        let mut server = ServerConfig {
            lbs: vec![lb_sockets.peer_address.into()],
            options: plan.raw.settings()?,
            direct: lb.direct.clone(),
            ..plan.options.config(SERVER, Path::new(""), PathBuf::new())
        };
        server.clients.log_slow.take_if(|_| !plan.raw.has("log_slow"));
        Ok(MemoryNodes { key, lb, lb_sockets, server, server_sockets })
    }

    /// Serves `state` until a signal comes, or a node fails. `ready` gets the address for clients.
    pub fn run(self, state: ReplayedState, ready: impl FnOnce(SocketAddr)) -> anyhow::Result<()> {
        let MemoryNodes { key, lb, lb_sockets, server, server_sockets } = self;
        let client = lb_sockets.client_address;
        let bound = lb_sockets.client.local_addr()?;
        let access = Access::by_key(&key);
        signals::block_on(async |shutdown| {
            // The load balancer needs the server to answer its last requests.
            let lb_has_ended = CancellationToken::new();
            let lb = async {
                let ended =
                    signals::as_task(lb::run(lb, lb_sockets, Box::new(|| ()), shutdown.clone()))
                        .await;
                lb_has_ended.cancel();
                ended
            };
            let server =
                server::run_in_memory(server, server_sockets, key, state, lb_has_ended.clone());
            let announcing = async {
                if shutdown.run_until_cancelled(serves(bound, &access)).await.is_some() {
                    ready(client);
                }
                Ok(())
            };
            tokio::try_join!(lb, signals::as_task(server), announcing).map(drop)
        })
    }
}

/// Returns once the load balancer at this address serves.
async fn serves(lb: SocketAddr, access: &Access) {
    loop {
        tokio::time::sleep(ASK_EVERY).await;
        let status = status::ask(lb, ANSWER_WITHIN, access).await.and_then(Peer::load_balancer);
        if status.is_ok_and(|it| readiness::balancer(&it).is_ok()) {
            return;
        }
    }
}

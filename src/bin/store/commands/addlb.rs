//! `store addlb`: runs a load balancer, as a background process or in the foreground.

use std::net::SocketAddr;

use base::os::dns::Remote;
use config::options::{EXPECT, FOREGROUND, JOIN, NAME};
use config::{Config, NodeKind};
use host::data_dir::{DataDir, Node, ServerSettings};
use host::node::announce::LbAddresses;
use host::node::load_balancer::{self, Plan};
use host::node::{lifecycle, sockets};
use host::operator::{hosts, orders};
use host::output::{CommandResult, complain, say, suggestions};
use host::supervisor::{Reporter, Supervisor};

/// Runs `store addlb`.
pub(crate) fn run(options: &Config) -> CommandResult {
    let data_dir = DataDir::create(&options.dir())?;
    let node = data_dir.node(options.given(NAME).as_deref().unwrap_or("lb-1"));
    if options.get(FOREGROUND) {
        return load_balancer::run(options, &data_dir, &node);
    }
    let supervisor = Supervisor::lock(&data_dir)?;
    lifecycle::ensure_stopped(&node).map_err(|mut failure| {
        failure.message += ", or add another with --name, --cport and --sport";
        failure
    })?;
    let plan = load_balancer::plan(options, &data_dir, &node)?;

    // Find the cluster's existing load balancers, through which its servers will learn of this one.
    let mut other_lbs =
        load_balancer::introducers(&options.join(), &node, &data_dir, plan.addresses.peer.0)?;
    if other_lbs.is_empty() && plan.is_new {
        other_lbs.extend(hosts::lbs_in_use(&data_dir)?.iter().flat_map(Remote::addresses));
    }
    say!("Distributed Key Value Store.");
    say!(
        "Adding Load Balancer at [clients {}, servers {}]",
        sockets::format_address(plan.addresses.client),
        sockets::format_address(plan.addresses.peer)
    );
    let mut node_options = options.for_node(NodeKind::LoadBalancer, true);
    // This command introduces the load balancer to the cluster below, so the new process does not
    // need `--join`.
    node_options.unset(JOIN);
    let mut process = supervisor.start(NodeKind::LoadBalancer, &node.name, &node_options)?;
    say!("Starting Load Balancer with pid[{}]", process.pid());
    let LbAddresses { client, server, http } = process.wait_for_lb()?;
    say!("{} serves clients at {client} and servers at {server}.", node.name);
    if let Some(http) = http {
        say!("Its dashboard is at http://{http}");
    }
    Reporter::Text.warn_about_access(&plan.options, client);

    // Servers register only with load balancers that they know, so introduce the new one to them.
    other_lbs.retain(|other| *other != server);
    match other_lbs.is_empty() {
        true => print_next_steps(&data_dir, server, &plan)?,
        false => match orders::introduce(&data_dir, server, &other_lbs) {
            Ok(names) if !names.is_empty() => {
                say!("It was introduced to the cluster's servers: {names}.");
            }
            // There are no servers yet. The other load balancers will introduce this one to servers
            // that register later.
            Ok(_) => say!("Add a server with `store addsrv`, see the cluster with `store status`."),
            Err(failure) => {
                complain!("store: no server was notified of the new load balancer: {failure}");
                print_next_steps(&data_dir, server, &plan)?;
            }
        },
    }
    Ok(())
}

/// Prints the next steps for the case that the load balancer at `lb` has not been introduced to any
/// server.
fn print_next_steps(data_dir: &DataDir, lb: SocketAddr, plan: &Plan) -> CommandResult {
    let knows_lb =
        |settings: &ServerSettings| settings.lbs.iter().any(|known| known.address() == lb);
    let unaware = data_dir.servers()?.into_iter();
    let mut unaware = unaware
        .filter(|(node, settings)| !knows_lb(settings) && node.running_pid().is_some())
        .peekable();
    if unaware.peek().is_some() {
        say!(
            "The running servers do not know this load balancer yet. Restart them one at a \
             time:"
        );
        for (Node { name, .. }, _) in unaware {
            let stop = suggestions::complete_command_line(&format!("store stop {name}"));
            say!(
                "  {stop} && {}",
                suggestions::complete_command_line(&format!("store start {name}"))
            );
        }
        return Ok(());
    }
    if plan.is_new {
        say!("A new cluster begins with {} servers (--expect).", plan.options.get(EXPECT));
    }
    say!("Add a server with `store addsrv`, see the cluster with `store status`.");
    Ok(())
}

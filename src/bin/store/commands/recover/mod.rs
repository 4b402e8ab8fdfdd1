//! `store recover`: creates a new cluster from a surviving server after the majority has been lost.
//!
//! The *survivor* is the stopped server whose data the new cluster starts from. Before changing
//! anything, the command surveys the old cluster (`remains`), and refuses if a leader, a longer log
//! or an already recovered server turns up. `--rehearse` recovers a copy instead (`rehearsal`).

mod rehearsal;
mod remains;

use cluster::ids::ClusterId;
use host::data_dir::command_lock::{CommandLock, LockPurpose};
use host::data_dir::launcher::Launcher;
use host::data_dir::{DataDir, Node, Settings};
use host::launch::founder::record_cluster_in_lb;
use host::operator::query;
use host::output::{self, CommandResult, Failure, say, suggestions, time};
use host::process::logging;
use storage::identity::Identity;
use storage::superseded;
use tools::backup::restore::Survivor;

use self::remains::{Obstacle, SurveyResult};
use super::restore::{OTHER_HOSTS_ADVICE, remote_lb_advice};
use super::server_files::ServerFiles;
use crate::command_line::RecoverArgs;

const WARNING: &str = "This creates a new cluster from this server's data. Do it only if the majority of the \
     servers is permanently lost:\n- Acknowledged writes that had not reached this server are \
     lost.\n- If other members still run, or start again, there are two clusters with \
     different data, until they contact this server. Keep clients away from them.\n- This \
     cannot be undone: copy the directory first, or practise with --rehearse.";

/// Runs `store recover`.
pub(crate) fn run(args: &RecoverArgs) -> CommandResult {
    let files = ServerFiles::find(&args.dir, "recover")?;
    if let Some(Settings::Fixed(_)) = files.node.settings()? {
        return Err(Failure::refused(format!(
            "{} belongs to a fixed cluster, whose members are those of its configuration: \
                 take a backup with `store backup FILE --from {}` and create a new cluster \
                 from it with `store restore FILE --dir NEW`",
            args.dir.display(),
            suggestions::quoted_path(&args.dir)
        )));
    }
    let dir = std::path::absolute(&args.dir)
        .map_err(|error| Failure::usage(format!("{}: {error}", args.dir.display())))?;
    let data_dir = DataDir::at(dir.parent().unwrap_or(&dir))?;
    let mut lock = CommandLock::acquire(&data_dir)?;
    if !args.rehearse {
        refuse_following_standby(&files.node)?;
        stopped_load_balancers(&data_dir)?;
    }

    // Identify the lost cluster. An interrupted recovery may already have changed the survivor's
    // identity, so prefer the id that it noted in the command lock.
    let survivor = Survivor::open(&dir)?;
    let Identity { name, folder, cluster: own, .. } = survivor.identity().clone();
    let lost = lock.interrupted_recovery(folder).or(own).expect("a survivor has a cluster");
    let others = survivor.members().into_iter().filter(|it| it.folder != folder);
    let others = Vec::from_iter(others.map(|it| it.name));
    let remains = SurveyResult::collect(&data_dir, &survivor, lost)?;
    if args.rehearse {
        drop(lock);
        ensure_caught_up(&survivor)?;
        print_survivor(&survivor, &others, &remains);
        return rehearsal::run(survivor, &args.into);
    }

    // Refuse an unsafe recovery. Otherwise show what would be recovered, and ask for confirmation.
    remains.ensure_no_obstacle()?;
    ensure_caught_up(&survivor)?;
    print_survivor(&survivor, &others, &remains);
    say!("\n{WARNING}");
    if !args.i_understand_data_may_be_lost {
        if !ask_confirmation()? {
            return Err(Failure::refused("nothing was changed"));
        }
        // Check again: the operator may have taken a long time to answer.
        SurveyResult::collect(&data_dir, &survivor, lost)?.ensure_no_obstacle()?;
    }
    let lbs = stopped_load_balancers(&data_dir)?;
    // Normally the new id marks the cluster as the successor of the lost one, so that remaining old
    // members stop when they meet it. But if this server has already yielded to another recovered
    // cluster (a rival), a successor id could stop that rival. Use an unrelated id then.
    let cluster = match superseded::check(&dir) {
        Ok(()) => lost.successor(rand::random()),
        Err(_) => ClusterId(rand::random()),
    };

    // Note the id in the command lock, so that an interrupted recovery can be repeated.
    let noted = if cluster.is_rival_of(lost) { lost } else { cluster };
    lock.record_work(LockPurpose::Recovers { lost: Some((folder, noted)) })?;
    let last_change = time::format_unix_ms(survivor.clock_ms());
    survivor.recover(lost, cluster)?;

    // Record the new cluster's id for the local load balancers.
    for lb in &lbs {
        record_cluster_in_lb(&data_dir, &lb.name, cluster)?;
    }
    lock.done();
    let audit_note = format!("recover: it is alone in cluster {cluster}");
    logging::audit_admin_action(&data_dir.node(&name).log_path(), &audit_note);
    say!("{name} is the only voter of the new cluster {cluster}.");
    say!("Its data reach up to {last_change}.");
    if !others.is_empty() {
        say!("Never start {} again; move their directories away.", others.join(" and "));
    }
    print_next_steps(&data_dir, &name, &lbs);
    Ok(())
}

fn ensure_caught_up(survivor: &Survivor) -> CommandResult {
    match survivor.has_caught_up() {
        true => Ok(()),
        false => Err(Failure::refused(format!(
            "nothing was changed: {} has never caught up with its cluster, so it lacks \
                 even old writes. Recover another server, or create a new cluster from a \
                 backup with `store restore`",
            survivor.identity().name
        ))),
    }
}

/// Rejects a running standby that still follows a leader. Recovery would be refused anyway, so this
/// spares the operator from stopping the standby first.
fn refuse_following_standby(node: &Node) -> CommandResult {
    let Some(settings) = node.running_pid().and_then(|_| node.settings_or_warn()) else {
        return Ok(());
    };
    let Ok(report) = query::current_report(settings.client()) else { return Ok(()) };
    let is_standby =
        report.members.iter().any(|it| it.info.folder == report.info.folder && it.info.standby);
    let leader = remains::leader_of(&report).filter(|_| is_standby);
    leader.map_or(Ok(()), |leader| Err(Obstacle::Leader(leader).refusal()))
}

/// Prints how to start the new cluster, using the same launcher as the old one.
fn print_next_steps(data_dir: &DataDir, name: &str, lbs: &[Node]) {
    let server_launcher = Launcher::read(&data_dir.node(name).dir);
    if let Some(host) = Launcher::read(data_dir.dir()).filter(|_| server_launcher.is_none()) {
        return say!("Next, {host} starts it. {OTHER_HOSTS_ADVICE}");
    }
    say!("{}", remote_lb_advice(name));
    if let Some(server_launcher) = server_launcher {
        for lb in lbs {
            let by_hand = || format!("`store start {}`", lb.name);
            say!(
                "Start {} by {}.",
                lb.name,
                Launcher::read(&lb.dir).map_or_else(by_hand, |it| it.to_string())
            );
        }
        return say!(
            "Start {name} by {server_launcher}. Servers that you add later copy all data from it."
        );
    }
    say!(
        "Type next:\n  {}\n  {}\nand for each additional server, which copies all data from \
         {name}:\n  {}",
        suggestions::complete_command_line("store addlb"),
        suggestions::complete_command_line(&format!("store addsrv --name {name}")),
        suggestions::complete_command_line("store addsrv")
    );
}

/// Returns the load balancers of the data directory.
///
/// # Errors
/// Fails if one of them is running.
fn stopped_load_balancers(data_dir: &DataDir) -> CommandResult<Vec<Node>> {
    let lbs: Vec<_> = data_dir.load_balancers()?.into_iter().map(|(node, _)| node).collect();
    match lbs.iter().find_map(|lb| Some((lb, lb.running_pid()?))) {
        None => Ok(lbs),
        Some((lb, pid)) => Err(Failure::refused(format!(
            "{} is running (pid {pid}) and still remembers the old cluster. If a majority of the \
             servers is permanently lost, stop everything first with `store down`",
            lb.name
        ))),
    }
}

fn print_survivor(survivor: &Survivor, others: &[String], remains: &SurveyResult<'_>) {
    let identity = survivor.identity();
    let last = survivor.last_position();
    let cluster = identity.cluster.map_or("-".to_owned(), |id| id.to_string());
    let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
    let rows = [
        ("server", format!("{} of cluster {cluster}", identity.name)),
        ("last entry", format!("{} of term {}", last.index, last.term)),
        ("last change", time::format_unix_ms(survivor.clock_ms())),
        ("known to be committed", format!("up to entry {}", survivor.commit_index())),
        ("keys in its checkpoint", survivor.item_count().to_string()),
        ("other members", others),
    ];
    for (what, value) in rows {
        say!("{what:>24}  {value}");
    }
    for loss in survivor.losses() {
        say!("{:>24}  {loss}", "damaged");
    }
    for (address, why) in &remains.unreachable {
        say!("{:>24}  {address}: {why}", "not reached");
    }
    if let Some(obstacle) = &remains.obstacle {
        say!("{:>24}  {obstacle}", "against a real recovery");
    }
}

fn ask_confirmation() -> CommandResult<bool> {
    if !output::can_prompt() {
        return Err(Failure::usage(
            "nothing was changed: there is no terminal to ask for a confirmation; to continue \
             without one, add \
             --i-understand-data-may-be-lost",
        ));
    }
    Ok(output::confirm("Type `yes` to continue: ")?)
}

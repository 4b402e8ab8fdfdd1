//! The `client dump` and `client load` commands. The main thread reads or writes lines while a
//! second thread talks to the store.

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal};
use std::thread;

use base::input::prefix_warning;
use base::input::text_file::Lines;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::args::{DumpArgs, LoadArgs};
use super::console::Console;
use super::database::Database;
use super::exit::{REFUSED, SUCCESS, Stop};
use super::request::bytes;
use crate::transfer::{self, Batch, CHANNEL_CAPACITY, Progress, Record, Written, lines};

type Batches = mpsc::Sender<Vec<Record>>;

pub(super) fn dump(
    args: &DumpArgs,
    runtime: &Runtime,
    database: &Database,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    let prefix = args.prefix.as_ref().map_or_default(bytes);
    runtime.block_on(database.check_coverage(&prefix))?;
    let cluster = &database.cluster;
    let total = if prefix.is_empty() { runtime.block_on(transfer::count(cluster))? } else { None };
    // If the items go to a terminal, a progress bar would garble them.
    let is_drawn = !std::io::stdout().is_terminal();
    let progress = Progress::new("dump", total);
    let (out, batches) = mpsc::channel(CHANNEL_CAPACITY);
    thread::scope(|scope| {
        // Move the receiver into the scope so that an early return drops it, which stops the other
        // thread.
        let mut batches = batches;
        let reading = transfer::read_records(cluster, &prefix, out);
        let reading = scope.spawn(move || runtime.block_on(reading));
        let mut items = 0;
        let mut text = Vec::new();
        while let Some(batch) = batches.blocking_recv() {
            text.clear();
            for record in &batch {
                lines::print_record(record, &mut text)?;
            }
            console.stdout.write_all(&text)?;
            items += batch.iter().filter(|record| record.ends_item()).count() as u64;
            if is_drawn {
                progress.show(items, items);
            }
        }
        progress.finish();
        let skipped = join_thread(reading).inspect_err(|_| {
            let _ =
                writeln!(console.stderr, "The dump is incomplete: it ends after {items} items.");
        })?;
        console.warn(prefix_warning(&prefix).filter(|_| items == 0))?;
        print_refused(&skipped, console)?;
        if skipped.refused == 0 {
            return Ok(SUCCESS);
        }
        writeln!(console.stderr, "{items} items dumped, {} were refused", skipped.refused)?;
        Ok(REFUSED)
    })
}

pub(super) fn load(
    args: &LoadArgs,
    runtime: &Runtime,
    database: &Database,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    // JSON escaping takes up to six bytes per byte, and smaller elements may share the line.
    let limit = database.cluster.options().max_value_bytes.saturating_mul(7);
    let (mut file, size);
    let (name, input): (_, &mut dyn BufRead) = match args.file.as_os_str() == "-" {
        true => {
            size = None;
            ("standard input".to_owned(), console.stdin)
        }
        false => {
            let name = args.file.display().to_string();
            let open = || {
                let opened = File::open(&args.file)?;
                let size = opened.metadata()?.len();
                Ok::<_, std::io::Error>((BufReader::with_capacity(64 * 1024, opened), size))
            };
            let opened = open().map_err(|error| Stop::Usage(format!("{name}: {error}")))?;
            (file, size) = (opened.0, Some(opened.1));
            (name, &mut file)
        }
    };
    runtime.block_on(database.check_coverage(b""))?;
    let progress = Progress::new("load", size);
    let (out, batches) = mpsc::channel(CHANNEL_CAPACITY);
    let keep = args.keep;
    let (read, written) = thread::scope(|scope| {
        let writing = transfer::write_records(&database.cluster, batches, keep, |_| {});
        let writing = scope.spawn(move || runtime.block_on(writing));
        let read = read_lines(input, limit, &out, &progress);
        drop(out);
        (read, join_thread(writing))
    });
    progress.finish();
    let (written, evicted) = written?;
    report(&written, json, console)?;
    if evicted > 0 {
        writeln!(
            console.stderr,
            "Error: {evicted} of the stored items are gone again: the store is full, and has evicted \
             them; raise its memory limit (`-m`), and load the items again"
        )?;
    }
    match read {
        Ok(()) => Ok(if written.refused + evicted == 0 { SUCCESS } else { REFUSED }),
        Err((line, why)) => {
            let text = format!(
                "{name}, line {line}: {why}; this line and the rest were not \
                loaded"
            );
            Err(Stop::Usage(text))
        }
    }
}

fn join_thread<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Parses the items in `input` and sends them to `out`. On failure, returns the number of the
/// invalid line and the reason; all earlier items have still been sent.
fn read_lines(
    input: &mut dyn BufRead,
    limit: usize,
    out: &Batches,
    progress: &Progress,
) -> Result<(), (u64, String)> {
    let mut batch = Batch::new();
    let read = read_into(&mut batch, input, limit, out, progress);
    // If the receiver is gone, it has failed and will report the reason itself.
    let _ = out.blocking_send(batch.take());
    read
}

fn read_into(
    batch: &mut Batch<Record>,
    input: &mut dyn BufRead,
    limit: usize,
    out: &Batches,
    progress: &Progress,
) -> Result<(), (u64, String)> {
    let mut number = 0;
    let mut input = Lines::new(input, limit);
    loop {
        number += 1;
        let Some(line) = input.next_line().map_err(|error| (number, error.to_string()))? else {
            return Ok(());
        };
        let bytes = line.len();
        if line.trim_ascii().is_empty() {
            continue;
        }
        if !line.trim_ascii().starts_with(b"{") {
            let why = r#"each line must be one item, like {"key":"a","value":"b"}"#;
            return Err((number, why.to_owned()));
        }
        let record = lines::parse_record(line, number).map_err(|why| (number, why))?;
        if let Some(full) = batch.push(record, bytes) {
            if out.blocking_send(full).is_err() {
                return Ok(());
            }
            progress.show(input.position(), number);
        }
    }
}

/// Prints the first few items that were refused.
fn print_refused(written: &Written, console: &mut Console<'_>) -> std::io::Result<()> {
    for refused in &written.first_refused {
        writeln!(console.stderr, "Error: {refused}")?;
    }
    Ok(())
}

/// Prints the summary and the first few items that were refused.
fn report(written: &Written, json: bool, console: &mut Console<'_>) -> std::io::Result<()> {
    print_refused(written, console)?;
    match json {
        true => writeln!(console.stdout, "{}", serde_json::to_string(written)?),
        false => writeln!(console.stdout, "{written}"),
    }
}

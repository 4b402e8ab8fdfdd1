//! Tests of the introspection commands that Redis tools use. The tests play the role of the server.

use model::response::Refusal;
use model::transaction::Reply;

use super::resp::answer;
use super::*;

/// Sends the commands in `lines`, which are separated by `;`.
async fn send(client: &mut TcpStream, lines: &str) {
    client.write_all((lines.replace(';', "\n") + "\n").as_bytes()).await.expect("sent");
}

/// Sends `lines` and returns the replies on one line. The server answers transactions with
/// `responses`, in order.
async fn ask_with(
    running: &Running,
    client: &mut TcpStream,
    lines: &str,
    mut responses: &[Response<'_>],
) -> String {
    send(client, &format!("{lines};ECHO end")).await;
    let mut bytes = Vec::new();
    loop {
        if let Some(replies) = bytes.strip_suffix(b"$3\r\nend\r\n") {
            assert!(responses.is_empty(), "{lines}");
            return String::from_utf8_lossy(replies).replace("\r\n", " ").trim_end().to_owned();
        }
        tokio::select! {
            batch = running.service.take() => {
                let count = batch.requests.iter().filter_map(Request::transaction).count();
                answer(batch, responses.split_off(..count).expect("a response for each"));
            }
            read = client.read_buf(&mut bytes) => assert_ne!(read.expect("open"), 0, "{lines}"),
            () = tokio::time::sleep(PATIENCE) => panic!("no answer to {lines}"),
        }
    }
}

async fn ask(running: &Running, client: &mut TcpStream, lines: &str) -> String {
    ask_with(running, client, lines, &[]).await
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "`{part}` is not in: {text}"));
}

#[tokio::test]
async fn client_list_shows_the_state_of_each_connection() {
    let running = start(Memory::default(), 10).await;
    let _silent = running.connect().await;
    let mut worker = running.connect().await;
    send(&mut worker, "CLIENT SETNAME w;CLIENT SETINFO lib-name py;SELECT 3;MULTI;GET a").await;
    expect(&mut worker, "+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n").await;
    let mut asker = running.connect().await;
    send(&mut asker, "HELLO 3 SETNAME me;CLIENT LIST;QUIT").await;
    let mut text = String::new();
    asker.read_to_string(&mut text).await.expect("text");
    let lines: Vec<_> = text.lines().filter(|line| line.contains(" addr=")).collect();
    let [silent, second, own] = lines[..] else { panic!("{text}") };
    assert_has(silent, &["txt:id=", " name= ", " flags=N ", " cmd=NULL "]);
    let ends = format!(" addr={} laddr={} ", worker.local_addr().unwrap(), running.address);
    assert_has(second, &[&ends, " name=w ", " flags=x db=3 ", " multi=1 ", " cmd=get ", "name=py"]);
    assert_has(own, &[" name=me ", " multi=-1 ", " cmd=client|list user=default ", " resp=3 "]);
}

#[tokio::test]
async fn client_kill_closes_only_clients_that_match_all_filters() {
    let running = start(Memory::holding(), 10).await;
    let mut silent = running.connect().await;
    let mut other = running.connect().await;
    let mut asker = running.connect().await;
    let id = ask(&running, &mut other, "CLIENT ID").await.replace(':', "");
    for filter in ["TYPE pubsub", "USER x", "MAXAGE 900", "LADDR x", &format!("ID {id} ADDR x")] {
        assert_eq!(ask(&running, &mut asker, &format!("CLIENT KILL {filter}")).await, ":0");
    }
    let kill = format!("CLIENT KILL {0};CLIENT KILL {0}", silent.local_addr().unwrap());
    assert_eq!(ask(&running, &mut asker, &kill).await, "+OK -ERR No such client");
    expect_end(&mut silent).await;

    let multi = "MULTI;GET a;CLIENT KILL TYPE normal;GET a;EXEC";
    let ran = Reply::Array(vec![Reply::Array(vec![Reply::Nil]), Reply::OK, Reply::bulk("+OK")]);
    for (reply, end) in [(Reply::NilArray, "*-1"), (ran, "*3 *1 $-1 :1 $3 +OK")] {
        assert_eq!(ask(&running, &mut other, "PING").await, "+PONG");
        let replies = ask_with(&running, &mut asker, multi, &[Response::Replied(&reply)]).await;
        assert_eq!(replies, format!("+OK +QUEUED +QUEUED +QUEUED {end}"));
    }
    expect_end(&mut other).await;
}

#[tokio::test]
async fn a_client_that_kills_itself_gets_that_reply_and_no_other() {
    let running = start(Memory::default(), 10).await;
    let mut client = running.connect().await;
    send(&mut client, "CLIENT KILL SKIPME no;PING").await;
    expect(&mut client, ":1\r\n").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn a_killed_client_is_closed_although_it_does_not_read() {
    let running = start(Memory::holding(), 10).await;
    let mut stuck = running.connect().await;
    send(&mut stuck, "GET a").await;
    let large = Reply::bulk(vec![0; 16 << 20]);
    answer(running.service.take().await, &[Response::Replied(&large)]);
    let mut asker = running.connect().await;
    let listed = async {
        while !ask(&running, &mut asker, "CLIENT LIST").await.contains(" oll=1 omem=16777229 ") {}
    };
    tokio::time::timeout(PATIENCE, listed).await.expect("its reply waits");
    assert_eq!(ask(&running, &mut asker, "CLIENT KILL TYPE normal").await, ":1");
    running.until(|counters| counters.current_connections() == 1).await;
}

#[tokio::test]
async fn introspection_is_refused_until_the_users_are_known() {
    let config = PortConfig::default();
    config.access.set_settings(&Arc::default(), false);
    let running = start_with(Memory::holding(), config).await;
    let mut client = running.connect().await;
    for line in ["CLIENT LIST", "CLIENT KILL TYPE normal", "SLOWLOG GET", "INFO clients"] {
        assert_has(&ask(&running, &mut client, line).await, &["no leader, not executed"]);
    }
}

#[tokio::test]
async fn shutdown_waits_until_the_users_are_known() {
    let config = PortConfig { allow_shutdown: true, ..PortConfig::default() };
    let access = config.access.clone();
    access.set_settings(&Arc::default(), false);
    let running = start_with(Memory::default(), config).await;
    let mut client = running.connect().await;
    send(&mut client, "ECHO a;SHUTDOWN").await;
    expect(&mut client, "$1\r\na\r\n").await;
    let mut settings = model::settings::ClusterSettings::default();
    settings.set_by_client(1, b"user.default", b"acl\t0\ton\tnopass\t+get");
    access.set_settings(&Arc::new(settings), true);
    expect(&mut client, "-NOPERM").await;
}

#[tokio::test]
async fn replies_can_be_turned_off() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    for (lines, replies) in [
        ("ECHO a;CLIENT REPLY OFF;ECHO b;NO;CLIENT LIST;CLIENT REPLY ON", "$1 a +OK"),
        ("ECHO a;CLIENT REPLY SKIP;ECHO b;ECHO c", "$1 a $1 c"),
        ("CLIENT REPLY SKIP;CLIENT REPLY SKIP;CLIENT LIST;ECHO a", "$1 a"),
        ("CLIENT REPLY OFF;CLIENT REPLY SKIP;PING;PING;RESET", "+RESET"),
        ("CLIENT REPLY SKIP;CLIENT REPLY ON;CLIENT REPLY x", "+OK -ERR syntax error"),
    ] {
        assert_eq!(ask(&running, &mut client, lines).await, replies, "{lines}");
    }
    let lines = "CLIENT REPLY SKIP;KEYS *;SET a 1";
    let responses = [
        Response::Refused(Refusal::NoLeader),
        Response::Replied(&Reply::OK),
        Response::Replied(&Reply::OK),
    ];
    assert_eq!(ask_with(&running, &mut client, lines, &responses).await, "+OK");
}

#[tokio::test]
async fn info_has_the_fields_of_the_server_and_of_this_node() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    let text = "# Server\r\nos:x\r\ntcp_port:1\r\n\r\n# Modules\r\n\r\n# Keyspace\r\n";
    let reply = Reply::Text(text.into());
    let info =
        ask_with(&running, &mut client, "PING;PING;INFO all", &[Response::Replied(&reply)]).await;
    let port = format!(" tcp_port:{} ", running.address.port());
    assert_has(&info, &["# Server os:x process_id:", &port, "# Modules  # Clients connected_"]);
    assert_has(&info, &["total_commands_processed:2 ", "cmdstat_ping:calls=2,", "  # Keyspace"]);

    let refused =
        ask_with(&running, &mut client, "INFO", &[Response::Refused(Refusal::NoLeader)]).await;
    assert_has(&refused, &["redis_version:", "loading:1", "connected_clients:1"]);
    assert!(!refused.contains("role:"), "{refused}");
    let own = "# Clients connected_clients:1 maxclients:10 blocked_clients:0 \
               tracking_clients:0 pubsub_clients:0 watching_clients:0 total_watched_keys:0 \
               clients_in_timeout_table:0 total_blocking_keys:0 total_blocking_keys_on_nokey:0 \
               client_recent_max_input_buffer:0 client_recent_max_output_buffer:0 \
               cluster_connections:0";
    assert_eq!(ask(&running, &mut client, "INFO CLIENTS").await, format!("$321 {own}"));
    let many = format!("MULTI;{}EXEC", "INFO;".repeat(17));
    assert_has(&ask(&running, &mut client, &many).await, &["split it -EXECABORT"]);
}

#[tokio::test]
async fn config_resetstat_does_not_reset_metrics() {
    let running = start(Memory::holding(), 10).await;
    let mut client = running.connect().await;
    let stats = Reply::Text("# Stats\r\n".into());
    let responses = [Response::Replied(&Reply::OK), Response::Replied(&stats)];
    let info =
        ask_with(&running, &mut client, "PING;PING;CONFIG RESETSTAT;INFO stats", &responses).await;
    assert_has(&info, &["total_connections_received:0 ", "total_commands_processed:1 "]);
    assert_eq!(running.counters.total_connections(), 1);
}

#[tokio::test]
async fn the_slow_log_keeps_the_start_of_the_newest_requests() {
    let config = PortConfig { log_slow: Some(Duration::from_nanos(1)), ..PortConfig::default() };
    // Use the real clock, because only then does every request take at least a nanosecond.
    let running = listen("127.0.0.1:0", Memory::holding(), config).await;
    let mut client = running.connect().await;
    let line = format!("CLIENT SETNAME me;DEL {}{}", "k".repeat(130), " a".repeat(40));
    for _ in 0..130 {
        ask_with(&running, &mut client, &line, &[Response::Replied(&Reply::OK)]).await;
    }
    let newest = ask(&running, &mut client, "SLOWLOG LEN;SLOWLOG GET 1").await;
    assert_has(&newest, &[":128 *1 *6 :129 ", " *32 $3 DEL ", "k... (2 more bytes) ", " $2 me"]);
    assert_has(&newest, &["... (11 more arguments)", &client.local_addr().unwrap().to_string()]);
    let lines = "LATENCY LATEST;LATENCY HISTORY command;LATENCY HISTOGRAM DEL";
    let parts = ["*1 *4 $7 command :", " *2 :", " *2 $3 del *4 $5 calls :130 "];
    assert_has(&ask(&running, &mut client, lines).await, &parts);
    let lines = "SLOWLOG RESET;SLOWLOG GET -1;LATENCY RESET x;LATENCY RESET;LATENCY LATEST";
    assert_eq!(ask(&running, &mut client, lines).await, "+OK *0 :0 :1 *0");
}

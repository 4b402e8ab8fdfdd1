<?php
// Plays phpredis, and PHP's sessions with it, as run.py plays the clients for Python.

[, $name, $mode, $host, $port] = $argv;
$login = getenv('LOGIN') === false ? [] : explode(':', getenv('LOGIN'));
// Nothing goes through PHP's output: a session may then still begin.
function say(string $line): void
{
    fwrite(STDOUT, "$line\n");
}
// The handler of sessions reports a failed lock or write only as a notice.
error_reporting(E_ALL);
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

function connect(): Redis
{
    global $host, $port, $login;
    $context = $login ? ['auth' => $login] : [];
    if (getenv('CA')) {
        $context['stream'] = ['cafile' => getenv('CA')];
    }
    $client = new Redis();
    $client->connect((getenv('CA') ? 'tls://' : '') . $host, (int) $port, 5, null, 0, 5, $context);
    return $client;
}

final class Sessions
{
    public function __construct()
    {
        global $host, $port, $login;
        ini_set('session.save_handler', 'redis');
        ini_set('session.save_path', "tcp://$host:$port?" . http_build_query(['auth' => $login]));
        ini_set('redis.session.locking_enabled', '1');
        ini_set('redis.session.lock_retries', '-1');
        ini_set('redis.session.lock_expire', '300');
        ini_set('session.use_cookies', '0');
        ini_set('session.cache_limiter', '');
    }

    /** One request of a visitor: what $change makes of the session. */
    public function visit(string $id, callable $change): mixed
    {
        session_id($id);
        session_start();
        $outcome = $change($_SESSION);
        session_write_close();
        return $outcome;
    }
}

function scan_all(Redis $c, string $pattern): array
{
    $c->setOption(Redis::OPT_SCAN, Redis::SCAN_RETRY);
    [$all, $cursor] = [[], null];
    while ($keys = $c->scan($cursor, $pattern)) {
        $all = array_unique([...$all, ...$keys]);
    }
    sort($all);
    return $all;
}

function session(object $c): void
{
    global $name;
    foreach (file((getenv('SESSIONS') ?: __DIR__) . "/$name.txt", FILE_IGNORE_NEW_LINES) as $line) {
        say($line);
        try {
            if ($line[0] !== '#') {
                say('    ' . json_encode(eval("return [$line];"), JSON_THROW_ON_ERROR));
            }
        } catch (Throwable $error) {
            say('    error: ' . $error->getMessage());
        }
    }
}

function round_of(Redis $c): array
{
    do {
        $c->watch('php:watched');
        $watched = (int) $c->get('php:watched') + 1;
    } while (!$c->multi()->set('php:watched', $watched)->exec());
    [$debit, $credit] = $c->multi()->decr('{php}:from')->incr('{php}:to')->exec();
    if ($debit + $credit !== 0) {
        throw new Exception("half a transaction: $debit and $credit");
    }
    $added = $c->eval("return redis.call('hincrby', KEYS[1], 'count', 1)", ['php:hash'], 1);
    if ($c->getLastError()) {
        throw new Exception($c->getLastError());
    }
    return [$c->incr('php:counter'), $watched, $credit, $added];
}

function rounds(object $c): void
{
    // All processes use one session, so only its lock keeps the count exact.
    $count = fn (&$session) => $session['count'] = ($session['count'] ?? 0) + 1;
    for (; !file_exists(getenv('UNTIL')); clearstatcache()) {
        say(implode(' ', $c instanceof Redis ? round_of($c) : [$c->visit('shared', $count)]));
        // The lock has no queue: without a pause, one process could keep it for long.
        usleep(5000);
    }
}

function cut(Redis $c): void
{
    try {
        $c->incr(getenv('KEY'));
    } catch (RedisException) {
    }
}

function failure(Redis $c): void
{
    try {
        say($c->get('k') === false ? 'misses' : 'finds it');
    } catch (RedisException) {
        say('fails');
    }
}

/** Each way to write must raise at a limit. The value makes a pipeline take several batches. */
function limits(): void
{
    $key = str_repeat('k', 70000);
    $script = "redis.call('incr', 'torn') redis.pcall('rpush', KEYS[1], ARGV[1])";
    foreach (['v', str_repeat('v', 500000)] as $value) {
        foreach ([
            fn ($c) => $c->rPush($key, $value),
            fn ($c) => $c->eval($script, [$key, $value], 1),
            fn ($c) => $c->multi()->incr('torn')->rPush($key, $value)->exec(),
            fn ($c) => $c->pipeline()->multi()->incr('torn')->rPush($key, $value)->exec()->exec(),
        ] as $write) {
            try {
                say(json_encode($write(connect())));
            } catch (RedisException $error) {
                say(strtok($error->getMessage(), ' '));
            }
        }
    }
}

$modes = ['session' => session(...), 'rounds' => rounds(...), 'cut' => cut(...), 'failure' => failure(...)];
$modes['limits'] = limits(...);
$modes[$mode]($name === 'phpredis' ? connect() : new Sessions());

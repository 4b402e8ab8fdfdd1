<?php
// Laravel's queue with phpredis for benches/outages. With the argument `work`, this is a worker.

use Illuminate\Bus;
use Illuminate\Container\Container;
use Illuminate\Contracts;
use Illuminate\Events;
use Illuminate\Queue;
use Illuminate\Redis\Connectors\PhpRedisConnector;
use Illuminate\Redis\RedisManager;

require 'Symfony/Polyfill/Mbstring/autoload.php';
foreach (['Bus', 'Events', 'Queue', 'Redis'] as $part) {
    require_once "Illuminate/$part/autoload.php";
}

class Sleep implements Contracts\Queue\ShouldQueue
{
    use Bus\Queueable, Queue\InteractsWithQueue;

    public function __construct(public string $name)
    {
    }

    public function handle()
    {
        usleep(50_000);
        echo "did $this->name\n";
    }
}

// Laravel cannot use sentinels with phpredis. This asks them whenever Laravel connects.
class SentinelConnector extends PhpRedisConnector
{
    protected function createClient(array $config)
    {
        foreach (explode(' ', getenv('SENTINELS')) as $address) {
            [$host, $port] = explode(':', $address);
            try {
                $master = (new RedisSentinel($host, (int) $port))->getMasterAddrByName('mymaster');
                if ($master) {
                    return parent::createClient(['host' => $master[0], 'port' => $master[1]] + $config);
                }
            } catch (RedisException) {
                continue;
            }
        }
        throw new RedisException('No sentinel names a master that answers');
    }
}

class Log implements Contracts\Debug\ExceptionHandler
{
    public function report(Throwable $error)
    {
        echo get_class($error), ": {$error->getMessage()}\n";
        // The next call asks the sentinels again.
        Container::getInstance()->make('redis')->purge();
    }

    public function shouldReport(Throwable $error)
    {
        return true;
    }

    public function render($request, Throwable $error)
    {
        throw $error;
    }

    public function renderForConsole($output, Throwable $error)
    {
        $this->report($error);
    }
}

// As the framework does.
set_error_handler(function ($level, $message, $file, $line) {
    if ($level & error_reporting() & ~E_DEPRECATED) {
        throw new ErrorException($message, 0, $level, $file, $line);
    }
});

$app = Container::getInstance();
$app->instance(Contracts\Container\Container::class, $app);
$app->instance('events', $events = new Events\Dispatcher($app));
$app->instance(Contracts\Events\Dispatcher::class, $events);
$app->instance(Contracts\Bus\Dispatcher::class, new Bus\Dispatcher($app));
$app->instance('redis', $redis = new RedisManager($app, 'sentinel', ['default' => ['database' => 0]]));
$redis->extend('sentinel', fn () => new SentinelConnector());
$capsule = new Queue\Capsule\Manager($app);
// The values of a new application's config/queue.php.
$capsule->addConnection(['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90, 'block_for' => null]);
$log = new Log();

if (($argv[1] ?? '') === 'work') {
    $worker = new Queue\Worker($capsule->getQueueManager(), $events, $log, fn () => false);
    exit($worker->daemon('default', 'default', new Queue\WorkerOptions()));
}

$queue = $capsule->getConnection();
while ($line = fgets(STDIN)) {
    $names = explode(' ', trim($line));
    $kind = array_shift($names);
    $jobs = array_map(fn ($name) => new Sleep($name), $names);
    try {
        match ($kind) {
            'plain' => $queue->push($jobs[0]),
            'bulk' => $queue->bulk($jobs),
            'scheduled' => $queue->later(2, $jobs[0]),
        };
        echo "acknowledged\n";
    } catch (Exception $error) {
        $log->report($error);
        echo "failed\n";
    }
}

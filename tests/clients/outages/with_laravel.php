<?php
// Laravel's queue with phpredis for benches/run outages. With the argument `work`, this is a worker.

use Illuminate\Bus;
use Illuminate\Contracts;
use Illuminate\Queue;
use Illuminate\Redis\Connectors\PhpRedisConnector;

require __DIR__ . '/../queues/laravel.php';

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

$queue = start(new SentinelConnector(), ['database' => 0]);
$log = new Log();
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

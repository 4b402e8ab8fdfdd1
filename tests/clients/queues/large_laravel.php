<?php
// Laravel: jobs of 20 MiB, which store a result of that size.

use Illuminate\Bus\Queueable;
use Illuminate\Container\Container;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Redis\Connectors\PhpRedisConnector;

require __DIR__ . '/laravel.php';

class Reverse implements ShouldQueue
{
    use Queueable;

    public function __construct(public string $name, public string $text)
    {
    }

    public function handle()
    {
        echo "did $this->name\n";
        Container::getInstance()->make('redis')->set($this->name, strrev($this->text));
    }
}

$queue = start(new PhpRedisConnector(), ['url' => getenv('REDIS_URL')]);
$redis = Container::getInstance()->make('redis');
for ($number = 0; !file_exists(getenv('UNTIL')); $number++) {
    [$name, $text] = ["laravel-$number", bin2hex(random_bytes(10 << 20))];
    echo "expect $name\n";
    $queue->push(new Reverse($name, $text));
    while (!$result = $redis->get($name)) {
        usleep(50_000);
    }
    $redis->del($name);
    echo $result === strrev($text) ? "round\n" : "a wrong result\n";
}

<?php
// Laravel's queue with phpredis, without the rest of the framework.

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

class Log implements Contracts\Debug\ExceptionHandler
{
    public function report(Throwable $error)
    {
        echo get_class($error), ": {$error->getMessage()}\n";
        // The next call connects again.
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

// With the argument `work`, this works until the process ends. Otherwise it returns the queue.
function start(PhpRedisConnector $connector, array $server): Contracts\Queue\Queue
{
    $app = Container::getInstance();
    $app->instance(Contracts\Container\Container::class, $app);
    $app->instance('events', $events = new Events\Dispatcher($app));
    $app->instance(Contracts\Events\Dispatcher::class, $events);
    $app->instance(Contracts\Bus\Dispatcher::class, new Bus\Dispatcher($app));
    $app->instance('redis', $redis = new RedisManager($app, 'own', ['default' => $server]));
    $redis->extend('own', fn () => $connector);
    $capsule = new Queue\Capsule\Manager($app);
    // The values of a new application's config/queue.php.
    $capsule->addConnection(['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90, 'block_for' => null]);

    if (($_SERVER['argv'][1] ?? '') === 'work') {
        $worker = new Queue\Worker($capsule->getQueueManager(), $events, new Log(), fn () => false);
        exit($worker->daemon('default', 'default', new Queue\WorkerOptions()));
    }
    return $capsule->getConnection();
}

<?php
// Writes numbered keys with the cluster client of phpredis. See ../run_shards.

function connect(): RedisCluster
{
    $seeds = array_map(fn ($host) => "$host:6379", explode(' ', getenv('HOSTS')));
    if (!getenv('CA')) {
        return new RedisCluster(null, $seeds);
    }
    return new RedisCluster(null, $seeds, 0, 0, false, getenv('PASSWORD'), ['cafile' => getenv('CA')]);
}

// As in a web application, each request has a client of its own.
for ($number = 1; ; usleep(20000)) {
    try {
        $client = connect();
        echo $client->set("$argv[1]:$number", $number) ? 'did ' . $number++ : $client->getLastError(), "\n";
    } catch (RedisException | RedisClusterException $error) {
        echo $error->getMessage(), "\n";
    }
}

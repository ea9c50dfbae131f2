<?php
// Symfony's lock. `../worker_process.py` describes the protocol.

use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

require 'Symfony/Component/Lock/autoload.php';

$locks = [];
while ($line = fgets(STDIN)) {
    [$kind, $address, $action, $name] = explode(' ', trim($line));
    try {
        if (!isset($locks[$name])) {
            [$host, $port] = explode(':', $address);
            $redis = new Redis();
            $redis->connect($host, (int) $port);
            $locks[$name] = (new LockFactory(new RedisStore($redis)))->createLock($name);
        }
        echo json_encode(match (true) {
            $kind === 'symfony-read' => $locks[$name]->acquireRead(),
            $action === 'unlock' => $locks[$name]->release() ?? true,
            default => $locks[$name]->acquire($action === 'lock'),
        }), "\n";
    } catch (Exception $error) {
        echo 'error ', strtr((string) $error, "\n", ' '), "\n";
    }
}

<?php
// Checks that php-memcached reports no miss while the cluster answers nothing. Arguments: HOST:PORT text|binary.

[, $address, $protocol] = $argv;
[$host, $port] = explode(':', $address);
$reads = [
    'get' => fn ($client) => $client->get('a'),
    'getMulti' => fn ($client) => $client->getMulti(['a', 'b']),
];
foreach ($reads as $name => $read) {
    $client = new Memcached();
    $client->setOption(Memcached::OPT_BINARY_PROTOCOL, $protocol === 'binary');
    $client->addServer($host, (int) $port);
    $read($client);
    if (in_array($client->getResultCode(), [Memcached::RES_SUCCESS, Memcached::RES_NOTFOUND, Memcached::RES_END])) {
        throw new Exception("$name reports {$client->getResultMessage()}");
    }
}
echo $client->getResultMessage(), "\n";

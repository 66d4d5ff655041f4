<?php
// Checks php-memcached's session handler, which locks each session. Arguments: HOST:PORT EARLIER_VISITS.

// Enough that every node is likely to hold some.
const SESSIONS = 50;

// The handler reports a failed lock or write only as a warning.
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

[, $address, $earlier] = $argv;
ini_set('session.save_handler', 'memcached');
ini_set('session.save_path', $address);

function visit(string $id, int $expected, int $step): void
{
    session_id($id);
    session_start();
    $visits = $_SESSION['visits'] ?? 0;
    if ($visits !== $expected) {
        throw new Exception("session $id has $visits visits, not $expected");
    }
    $_SESSION['visits'] = $visits + $step;
    session_write_close();
}

for ($number = 0; $number < SESSIONS; $number++) {
    visit("visitor$number", (int) $earlier, 1);
    // An unchanged session is touched instead of written.
    visit("visitor$number", (int) $earlier + 1, 0);
}
echo SESSIONS, ' of ', SESSIONS, "\n";

<?php
// The PHP site for visitors.py.

// Stands for the application's work, so that nodes stop between a session's read and its write.
const WORK_MICROSECONDS = 10000;

// The session handler reports failures only as warnings.
$warnings = [];
set_error_handler(function (int $level, string $message) use (&$warnings): void {
    $warnings[] = $message;
});

if (session_start()) {
    if (isset($_GET['login'])) {
        $_SESSION['user'] = $_GET['login'];
    }
    $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    usleep(WORK_MICROSECONDS);
    session_write_close();
}

if ($warnings) {
    http_response_code(500);
    exit(implode('; ', array_unique($warnings)));
}
echo $_SESSION['user'] ?? 'anonymous', ' ', $_SESSION['visits'];

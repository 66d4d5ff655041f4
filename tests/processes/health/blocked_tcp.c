/* A firewall under the test's control: while the file named by TCP_BLOCKED exists, no TCP connection can be opened. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    int type = 0;
    socklen_t size = sizeof type;
    getsockopt(socket, SOL_SOCKET, SO_TYPE, &type, &size);
    if (type == SOCK_STREAM && access(getenv("TCP_BLOCKED"), F_OK) == 0) {
        errno = EHOSTUNREACH;
        return -1;
    }
    return (int)syscall(SYS_connect, socket, address, length);
}

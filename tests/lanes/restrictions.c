/* For LD_PRELOAD: imitate file systems that lack a feature.
 *
 * NO_LOCKS=ERRNO       all file locks fail with this number, as on Lustre without flock (ENOSYS) or some NFS (ENOLCK)
 * NO_SOCKETS_IN=DIR    UNIX sockets cannot be created below DIR, as in a folder that is shared with a virtual machine
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

static int lock_error(void) {
    const char *number = getenv("NO_LOCKS");
    return number ? (errno = atoi(number)) : 0;
}

int flock(int fd, int how) {
    return lock_error() ? -1 : syscall(SYS_flock, fd, how);
}

int fcntl64(int fd, int command, ...) {
    va_list rest;
    va_start(rest, command);
    long argument = va_arg(rest, long);
    va_end(rest);
    if ((command == F_GETLK || command == F_SETLK || command == F_SETLKW) && lock_error())
        return -1;
    return syscall(SYS_fcntl, fd, command, argument);
}

int fcntl(int fd, int command, ...) __attribute__((alias("fcntl64")));

int bind(int fd, const struct sockaddr *address, socklen_t size) {
    const char *place = getenv("NO_SOCKETS_IN"), *path = ((const struct sockaddr_un *)address)->sun_path;
    if (place && address->sa_family == AF_UNIX && !strncmp(path, place, strlen(place))) {
        errno = EPERM;
        return -1;
    }
    return syscall(SYS_bind, fd, address, size);
}

/* An LD_PRELOAD library that simulates a full disk without privileges.
 *
 * While $FULL_DISK is a symbolic link, a write that would enlarge a file beneath the link's target fails with ENOSPC.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* A negative offset stands for the file's position. */
static int is_refused(int descriptor, off_t offset, size_t size) {
    char folder[PATH_MAX], link[32], path[PATH_MAX];
    struct stat status;
    int saved_errno = errno;
    const char *flag = getenv("FULL_DISK");
    ssize_t length = flag ? readlink(flag, folder, sizeof folder) : -1;
    int refused = length > 0 && snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor)
        && readlink(link, path, sizeof path) >= length && !memcmp(path, folder, length) && !fstat(descriptor, &status)
        && (offset < 0 ? lseek(descriptor, 0, SEEK_CUR) : offset) + (off_t)size > status.st_size;
    errno = refused ? ENOSPC : saved_errno;
    return refused;
}

ssize_t write(int descriptor, const void *data, size_t size) {
    return is_refused(descriptor, -1, size) ? -1 : REAL(write)(descriptor, data, size);
}

#define INTERCEPT(suffix)                                                                                    \
    ssize_t pwrite##suffix(int descriptor, const void *data, size_t size, off_t offset) {                    \
        return is_refused(descriptor, offset, size) ? -1 : REAL(pwrite)(descriptor, data, size, offset);     \
    }                                                                                                        \
    ssize_t pwritev##suffix(int descriptor, const struct iovec *parts, int count, off_t offset) {            \
        return is_refused(descriptor, offset, 1) ? -1 : REAL(pwritev)(descriptor, parts, count, offset);     \
    }                                                                                                        \
    int posix_fallocate##suffix(int descriptor, off_t offset, off_t size) {                                  \
        return is_refused(descriptor, offset, size) ? ENOSPC : REAL(posix_fallocate)(descriptor, offset, size); \
    }

INTERCEPT()
INTERCEPT(64)

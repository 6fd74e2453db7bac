/* A PMI-1 client library (RFC 13) for Open MPI 4, which loads it from FLUX_PMI_LIBRARY_PATH.
 *
 * libpmi.py compiles this file on first use. It has only the functions that Open MPI calls. Each request is one line
 * on the descriptor PMI_FD, and is answered by one line.
 */
#define _POSIX_C_SOURCE 200809L

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum {
    PMI_SUCCESS = 0,
    PMI_FAIL = -1,
    PMI_ERR_INIT = 1,
    PMI_ERR_INVALID_ARG = 3,
    PMI_ERR_INVALID_LENGTH = 8,
};

/* The limits of our server (protocol/pmi.py), including the final NUL. No other server is used with this library. */
enum { KVSNAME_MAX = 64, KEYLEN_MAX = 64, VALLEN_MAX = 1024, WIRE_MAX = 2048 };

static int server = -1, own_rank, world_size;
static char answer[WIRE_MAX];

/* Return the text after " key=" in the last answer, or NULL. */
static const char *field(const char *key)
{
    const char *found = strstr(answer, key);
    return found ? found + strlen(key) : NULL;
}

/* Send a request, read the answer, and return its "rc". */
static int call(const char *format, ...)
{
    char request[WIRE_MAX];
    va_list arguments;
    const char *rc;
    ssize_t count;
    int length, done;

    if (server < 0)
        return PMI_ERR_INIT;
    va_start(arguments, format);
    length = vsnprintf(request, sizeof request, format, arguments);
    va_end(arguments);
    if (length < 0 || length >= WIRE_MAX || strchr(request, '\n'))
        return PMI_ERR_INVALID_ARG;
    request[length++] = '\n';

    for (done = 0; done < length; done += count > 0 ? count : 0) {
        count = write(server, request + done, length - done);
        if (count < 0 && errno != EINTR)
            return PMI_FAIL;
    }
    for (done = 0; done == 0 || answer[done - 1] != '\n'; done += count > 0 ? count : 0) {
        count = read(server, answer + done, sizeof answer - done);
        if (count == 0 || (count < 0 && errno != EINTR))
            return PMI_FAIL;
    }
    answer[done - 1] = '\0';
    rc = field(" rc=");
    return rc ? atoi(rc) : PMI_FAIL;
}

/* Copy the last field of an answer, unless the call has failed. */
static int take_text(int rc, const char *key, char *text, int room)
{
    const char *value = field(key);

    if (rc != PMI_SUCCESS || !value)
        return rc != PMI_SUCCESS ? rc : PMI_FAIL;
    if (!text || room <= (int)strlen(value))
        return PMI_ERR_INVALID_LENGTH;
    strcpy(text, value);
    return PMI_SUCCESS;
}

static int give(int *place, int value)
{
    if (server < 0)
        return PMI_ERR_INIT;
    if (!place)
        return PMI_ERR_INVALID_ARG;
    *place = value;
    return PMI_SUCCESS;
}

int PMI_Init(int *spawned)
{
    const char *fd = getenv("PMI_FD"), *rank = getenv("PMI_RANK"), *size = getenv("PMI_SIZE");
    int rc;

    if (!fd || !rank || !size)
        return PMI_FAIL;
    server = atoi(fd);
    own_rank = atoi(rank);
    world_size = atoi(size);
    rc = call("cmd=init pmi_version=1 pmi_subversion=1");
    if (rc != PMI_SUCCESS)
        server = -1;
    if (spawned)
        *spawned = 0;
    return rc;
}

int PMI_Initialized(int *initialized)
{
    if (!initialized)
        return PMI_ERR_INVALID_ARG;
    *initialized = server >= 0;
    return PMI_SUCCESS;
}

int PMI_Finalize(void)
{
    int rc = call("cmd=finalize");

    if (server >= 0)
        close(server);
    server = -1;
    return rc;
}

/* The server does not answer: it kills all tasks of the job. */
int PMI_Abort(int code, const char *message)
{
    int length = message ? (int)strcspn(message, "\n") : 0;

    call("cmd=abort exitcode=%d error_msg=%.*s", code, length < VALLEN_MAX ? length : VALLEN_MAX - 1,
         message ? message : "");
    exit(code);
}

int PMI_Get_rank(int *rank) { return give(rank, own_rank); }
int PMI_Get_size(int *size) { return give(size, world_size); }
int PMI_Get_universe_size(int *size) { return give(size, world_size); }
int PMI_Get_appnum(int *appnum) { return give(appnum, 0); }
int PMI_KVS_Get_name_length_max(int *length) { return give(length, KVSNAME_MAX); }
int PMI_KVS_Get_key_length_max(int *length) { return give(length, KEYLEN_MAX); }
int PMI_KVS_Get_value_length_max(int *length) { return give(length, VALLEN_MAX); }

int PMI_Barrier(void) { return call("cmd=barrier_in"); }

int PMI_KVS_Get_my_name(char *name, int room) { return take_text(call("cmd=get_my_kvsname"), " kvsname=", name, room); }

int PMI_KVS_Put(const char *name, const char *key, const char *value)
{
    return name && key && value ? call("cmd=put kvsname=%s key=%s value=%s", name, key, value) : PMI_ERR_INVALID_ARG;
}

/* The next barrier publishes the values. */
int PMI_KVS_Commit(const char *name) { return name ? PMI_SUCCESS : PMI_ERR_INVALID_ARG; }

int PMI_KVS_Get(const char *name, const char *key, char *value, int room)
{
    if (!name || !key)
        return PMI_ERR_INVALID_ARG;
    return take_text(call("cmd=get kvsname=%s key=%s", name, key), " value=", value, room);
}

/* Return the node of a rank, or -1. The mapping is "(vector,(first node,nodes,tasks per node),...)". */
static int node_of(const char *mapping, int rank)
{
    int first, nodes, tasks;

    while ((mapping = strstr(mapping, ",(")) && sscanf(mapping++, ",(%d,%d,%d)", &first, &nodes, &tasks) == 3) {
        if (rank < nodes * tasks)
            return first + rank / tasks;
        rank -= nodes * tasks;
    }
    return -1;
}

/* Store up to `room` ranks of this node, and return their total number. Without a mapping, each task is alone. */
static int find_clique(int *ranks, int room)
{
    char name[KVSNAME_MAX], mapping[VALLEN_MAX] = "";
    int node, rank, count = 0;

    if (PMI_KVS_Get_my_name(name, sizeof name) == PMI_SUCCESS)
        PMI_KVS_Get(name, "PMI_process_mapping", mapping, sizeof mapping);
    node = node_of(mapping, own_rank);
    for (rank = 0; rank < world_size; rank++) {
        if (rank == own_rank || (node >= 0 && node_of(mapping, rank) == node)) {
            if (count < room)
                ranks[count] = rank;
            count++;
        }
    }
    return count;
}

int PMI_Get_clique_size(int *size) { return give(size, find_clique(NULL, 0)); }

int PMI_Get_clique_ranks(int *ranks, int room)
{
    if (server < 0)
        return PMI_ERR_INIT;
    return ranks && find_clique(ranks, room) <= room ? PMI_SUCCESS : PMI_ERR_INVALID_ARG;
}

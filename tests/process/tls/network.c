// Gives one process its own view of the network. Files in the directory $FAULT_CONTROL hold the orders:
//   NAME.test   the IP address of this host name, or "hang"
//   PORT        the port to which connections to PORT go instead
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int read_order(const char *name, char order[64]) {
    char path[512];
    snprintf(path, sizeof path, "%s/%s", getenv("FAULT_CONTROL"), name);
    FILE *file = fopen(path, "r");
    if (!file) return 0;
    int found = fscanf(file, "%63s", order) == 1;
    fclose(file);
    return found;
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    char order[64];
    if (!read_order(name, order)) return EAI_NONAME;
    while (strcmp(order, "hang") == 0) pause();
    return ((typeof(&getaddrinfo))dlsym(RTLD_NEXT, "getaddrinfo"))(order, service, hints, result);
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    struct sockaddr_in redirected;
    if (address->sa_family == AF_INET) {
        char port[8], order[64];
        memcpy(&redirected, address, sizeof redirected);
        snprintf(port, sizeof port, "%d", ntohs(redirected.sin_port));
        if (read_order(port, order)) redirected.sin_port = htons(atoi(order));
        address = (struct sockaddr *)&redirected;
    }
    return ((int (*)(int, const struct sockaddr *, socklen_t))dlsym(RTLD_NEXT, "connect"))(socket, address, length);
}

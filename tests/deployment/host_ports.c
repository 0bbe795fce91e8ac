/* Gives each host of the root sandbox its own ports, although all listen on 127.0.0.1.
 *
 * Every program of the sandbox preloads this. Host N has the id N and the address 127.0.1.N, and its port 9xyz
 * is really 127.0.0.1:Nxyz. So no file of a node or a client has to differ from the one in production.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <unistd.h>

#define SHOWN_THOUSAND 9
#define NETWORK_OF_HOSTS 0x7F000100
#define NEXT(function) ((typeof(&function))dlsym(RTLD_NEXT, #function))

static in_port_t moved(in_port_t port, long from, long to) {
    return ntohs(port) / 1000 == from ? htons(to * 1000 + ntohs(port) % 1000) : port;
}

static const struct sockaddr *real(const struct sockaddr *shown, struct sockaddr_in *copy) {
    if (shown->sa_family != AF_INET)
        return shown;
    *copy = *(const struct sockaddr_in *)shown;
    in_addr_t address = ntohl(copy->sin_addr.s_addr);
    long host;
    if (address == INADDR_ANY || address == INADDR_LOOPBACK)
        host = gethostid();
    else if ((address & ~0xFF) == NETWORK_OF_HOSTS)
        host = address & 0xFF;
    else
        return shown;
    copy->sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    copy->sin_port = moved(copy->sin_port, SHOWN_THOUSAND, host);
    return (const struct sockaddr *)copy;
}

int bind(int socket, __CONST_SOCKADDR_ARG address, socklen_t size) {
    struct sockaddr_in copy;
    return NEXT(bind)(socket, real(address.__sockaddr__, &copy), size);
}

int connect(int socket, __CONST_SOCKADDR_ARG address, socklen_t size) {
    struct sockaddr_in copy;
    return NEXT(connect)(socket, real(address.__sockaddr__, &copy), size);
}

int getsockname(int socket, __SOCKADDR_ARG address, socklen_t *size) {
    int result = NEXT(getsockname)(socket, address, size);
    struct sockaddr_in *own = address.__sockaddr_in__;
    if (result == 0 && own->sin_family == AF_INET)
        own->sin_port = moved(own->sin_port, gethostid(), SHOWN_THOUSAND);
    return result;
}

// A Modbus server on libmodbus, for tests and benchmarks.
//
//   cc -O2 -o modbus_server modbus_server.c -lmodbus
//   modbus_server tcp PORT COUNT    serves all units on 127.0.0.1; port 0 picks a free one
//   modbus_server rtu PATH COUNT    serves unit 1 at 115200 baud without parity
//
// Each table has COUNT entries from address 0, with arbitrary but fixed contents. The server prints "ready" and its
// port or path once it takes requests.

#include <arpa/inet.h>
#include <errno.h>
#include <modbus/modbus.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_SOCKETS = 1000 };

static void require(int condition, const char *action) {
  if (!condition) {
    fprintf(stderr, "cannot %s: %s\n", action, modbus_strerror(errno));
    exit(1);
  }
}

static modbus_mapping_t *create_tables(int count) {
  modbus_mapping_t *tables = modbus_mapping_new(count, count, count, count);
  require(tables != NULL, "create the tables");
  for (int address = 0; address < count; address++) {
    tables->tab_bits[address] = address % 3 == 0;
    tables->tab_input_bits[address] = address % 2;
    tables->tab_registers[address] = address;
    tables->tab_input_registers[address] = (address + 1u) * 40503u;
  }
  return tables;
}

// Returns -1 after an error, and 0 if the request was for another unit.
static int answer(modbus_t *context, modbus_mapping_t *tables) {
  uint8_t request[MODBUS_MAX_ADU_LENGTH];
  int length = modbus_receive(context, request);
  return length > 0 ? modbus_reply(context, request, length, tables) : length;
}

static void serve_tcp(int port, modbus_mapping_t *tables) {
  modbus_t *context = modbus_new_tcp("127.0.0.1", port);
  int listener = modbus_tcp_listen(context, MAX_SOCKETS);
  require(listener >= 0, "listen");
  struct sockaddr_in address;
  socklen_t length = sizeof address;
  require(getsockname(listener, (struct sockaddr *)&address, &length) == 0, "find the port");
  printf("ready %d\n", ntohs(address.sin_port));

  struct pollfd sockets[MAX_SOCKETS] = {{.fd = listener}};
  int count = 1;
  for (;;) {
    sockets[0].events = count < MAX_SOCKETS ? POLLIN : 0;
    require(poll(sockets, count, -1) > 0, "poll");
    for (int index = count - 1; index > 0; index--) {
      modbus_set_socket(context, sockets[index].fd);
      if (sockets[index].revents && answer(context, tables) < 0) {
        close(sockets[index].fd);
        count--;
        sockets[index] = sockets[count];
      }
    }
    if (sockets[0].revents) {
      int client = accept(listener, NULL, NULL);
      require(client >= 0, "accept");
      sockets[count] = (struct pollfd){.fd = client, .events = POLLIN};
      count++;
    }
  }
}

static void serve_rtu(const char *path, modbus_mapping_t *tables) {
  modbus_t *context = modbus_new_rtu(path, 115200, 'N', 8, 1);
  modbus_set_slave(context, 1);
  // After a request for another unit, libmodbus takes whatever arrives within this time for that unit's answer.
  modbus_set_response_timeout(context, 0, 10000);
  require(modbus_connect(context) == 0, "open the port");
  printf("ready %s\n", path);
  for (;;) {
    int result = answer(context, tables);
    require(result >= 0 || errno == ETIMEDOUT || errno > MODBUS_ENOBASE, "read the port");
  }
}

int main(int argc, char **argv) {
  if (argc != 4) {
    fprintf(stderr, "usage: modbus_server tcp PORT COUNT | rtu PATH COUNT\n");
    return 2;
  }
  setlinebuf(stdout);
  modbus_mapping_t *tables = create_tables(atoi(argv[3]));
  if (strcmp(argv[1], "rtu") == 0) {
    serve_rtu(argv[2], tables);
  } else {
    serve_tcp(atoi(argv[2]), tables);
  }
}

// The minimal C library that the bindings need.
//
// `malloc` is a bump allocator. It resets once every allocation has been freed, which happens after each call. Keep
// data that must outlive a call in static variables.

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define ALIGN 16
#define PAGE_SIZE 65536

extern unsigned char __heap_base;

static uintptr_t top;
static size_t live_allocations;

_Noreturn void abort(void) { __builtin_trap(); }

// Each allocation is preceded by its size.
static size_t *size_header(void *memory) { return (size_t *)memory - 1; }

void *malloc(size_t size) {
  if (size == 0) return NULL;
  if (live_allocations == 0) top = (uintptr_t)&__heap_base;
  uintptr_t start = (top + sizeof size + ALIGN - 1) / ALIGN * ALIGN;
  uintptr_t end = start + size;
  uintptr_t memory_size = __builtin_wasm_memory_size(0) * PAGE_SIZE;
  if (end < start) abort();
  if (end > memory_size && __builtin_wasm_memory_grow(0, (end - memory_size + PAGE_SIZE - 1) / PAGE_SIZE) == SIZE_MAX)
    abort();
  live_allocations++;
  top = end;
  *size_header((void *)start) = size;
  return (void *)start;
}

void free(void *memory) {
  if (memory != NULL) live_allocations--;
}

void *realloc(void *memory, size_t size) {
  void *moved = malloc(size);
  if (memory != NULL) {
    size_t old_size = *size_header(memory);
    memcpy(moved, memory, old_size < size ? old_size : size);
    free(memory);
  }
  return moved;
}

void *memcpy(void *restrict to, const void *restrict from, size_t count) {
  for (size_t i = 0; i < count; i++) ((unsigned char *)to)[i] = ((const unsigned char *)from)[i];
  return to;
}

void *memset(void *to, int byte, size_t count) {
  for (size_t i = 0; i < count; i++) ((unsigned char *)to)[i] = (unsigned char)byte;
  return to;
}

int memcmp(const void *a, const void *b, size_t count) {
  const unsigned char *left = a, *right = b;
  for (size_t i = 0; i < count; i++)
    if (left[i] != right[i]) return left[i] - right[i];
  return 0;
}

size_t strlen(const char *text) {
  size_t length = 0;
  while (text[length] != 0) length++;
  return length;
}

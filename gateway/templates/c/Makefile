# Requires clang, lld and wasm-tools.
CLANG ?= clang
WASM_TOOLS ?= wasm-tools

# -fno-builtin stops the compiler from turning the bodies of memcpy and similar functions into calls to themselves.
CFLAGS = --target=wasm32-unknown-unknown -O2 -Wall -ffreestanding -fno-builtin -nostdlib -Ilib -Ibindings
LDFLAGS = -Wl,--no-entry -Wl,--gc-sections -Wl,--strip-all -Wl,-z,stack-size=65536 -Wl,--stack-first

SOURCES = plugin.c bindings/{{world}}.c lib/memory.c

{{name}}.wasm: $(SOURCES) $(wildcard lib/*.h bindings/*.h) wit/plugin.wit
	$(CLANG) $(CFLAGS) $(LDFLAGS) -o core.wasm $(SOURCES)
	$(WASM_TOOLS) component embed --world {{world}} wit core.wasm -o core.wasm
	$(WASM_TOOLS) component new core.wasm -o $@
	rm core.wasm

clean:
	rm -f core.wasm {{name}}.wasm

.PHONY: clean

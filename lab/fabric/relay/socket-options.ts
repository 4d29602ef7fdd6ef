import { dlopen, FFIType, ptr } from "bun:ffi";
import { z } from "zod";

/** What Bun has no call for. */
const libc = dlopen("libc.so.6", {
  setsockopt: {
    args: [FFIType.i32, FFIType.i32, FFIType.i32, FFIType.ptr, FFIType.u32],
    returns: FFIType.i32,
  },
  getsockopt: {
    args: [FFIType.i32, FFIType.i32, FFIType.i32, FFIType.ptr, FFIType.ptr],
    returns: FFIType.i32,
  },
});

/** The default buffer overflows when a busy machine keeps the reader waiting, which looks like loss on the link. */
const BUFFER_BYTES = 8 * 1024 * 1024;

/** Bun's sockets have their file descriptor, although its types do not say so. */
export function descriptorOf(socket: object): number {
  return z.number().int().parse(Reflect.get(socket, "fd"));
}

/**
 * Asks the kernel for big buffers on a socket, past net.core.rmem_max (root may: socket(7),
 * SO_RCVBUFFORCE). Gives the bytes of the receive buffer that the kernel granted.
 */
export function growBuffers(fd: number): number {
  for (const option of [SO_RCVBUFFORCE, SO_SNDBUFFORCE]) set(fd, SOL_SOCKET, option, BUFFER_BYTES);
  const granted = new Int32Array(1);
  const length = new Uint32Array([granted.byteLength]);
  libc.symbols.getsockopt(fd, SOL_SOCKET, SO_RCVBUF, ptr(granted), ptr(length));
  return granted[0] ?? 0;
}

/** From now on the kernel cuts what is longer than `bytes` into packets of that length (udp(7), UDP_SEGMENT). */
export function segmentInto(fd: number, bytes: number): void {
  if (set(fd, SOL_UDP, UDP_SEGMENT, bytes) !== 0) throw new Error("this kernel has no UDP_SEGMENT");
}

function set(fd: number, level: number, option: number, value: number): number {
  const wanted = new Int32Array([value]);
  return libc.symbols.setsockopt(fd, level, option, ptr(wanted), wanted.byteLength);
}

/** The numbers of asm-generic/socket.h and linux/udp.h, the same on x86-64 and arm64. */
const SOL_SOCKET = 1;
const SO_RCVBUF = 8;
const SO_SNDBUFFORCE = 32;
const SO_RCVBUFFORCE = 33;
const SOL_UDP = 17;
const UDP_SEGMENT = 103;

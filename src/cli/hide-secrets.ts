import { closeSync, existsSync, openSync, readFileSync, writeSync } from "node:fs";

const SECRET_FLAGS = ["--auth-key", "--heartbeat"];

/**
 * Overwrites the values of `--auth-key` and `--heartbeat` in this process's command line, which every user can list.
 * They are visible until this has run. macOS has no /proc, so they stay visible there.
 */
export function hideSecrets(own = "/proc/self"): void {
  const isGiven = process.argv.some((arg) => SECRET_FLAGS.includes(arg.split("=")[0] ?? ""));
  if (!isGiven || !existsSync(`${own}/mem`)) return;
  // The arguments are copied first, because the runtime may still read them from that memory.
  process.argv = process.argv.map((arg) => Buffer.from(arg).toString());
  // Field 48 is the address of the arguments. The fields after the name in parentheses start with the third.
  const begin = Number(readFileSync(`${own}/stat`, "utf8").split(") ").at(-1)?.split(" ")[45]);
  const args = readFileSync(`${own}/cmdline`, "latin1").split("\0");
  const memory = openSync(`${own}/mem`, "r+");
  let offset = begin;
  for (const [index, arg] of args.entries()) {
    const flag = SECRET_FLAGS.some((one) => arg.startsWith(`${one}=`)) ? arg.indexOf("=") + 1 : 0;
    if (flag > 0 || SECRET_FLAGS.includes(args[index - 1] ?? ""))
      writeSync(memory, "x".repeat(arg.length - flag), offset + flag);
    offset += arg.length + 1;
  }
  closeSync(memory);
}

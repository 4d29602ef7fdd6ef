import { closeSync, existsSync, openSync, readFileSync, writeSync } from "node:fs";

const SECRET_FLAGS = ["--auth-key", "--heartbeat"];

/**
 * Whoever gives a secret itself (`--auth-key KEY`, `--heartbeat URL`) shows it to everybody who lists this host's
 * processes. Nothing can keep it from them until the program runs; from here on they see x. A Mac has no such files:
 * there the key stays, as the warning about it says.
 */
export function hideSecrets(own = "/proc/self"): void {
  const isGiven = process.argv.some((word) => SECRET_FLAGS.includes(word.split("=")[0] ?? ""));
  if (!isGiven || !existsSync(`${own}/mem`)) return;
  // A string of its own: the runtime may still read the words from there.
  process.argv = process.argv.map((word) => Buffer.from(word).toString());
  // After the name in brackets come the fields from the third on; the 48th is where the arguments begin.
  const begin = Number(readFileSync(`${own}/stat`, "utf8").split(") ").at(-1)?.split(" ")[45]);
  const words = readFileSync(`${own}/cmdline`, "latin1").split("\0");
  const memory = openSync(`${own}/mem`, "r+");
  let place = begin;
  for (const [index, word] of words.entries()) {
    const flag = SECRET_FLAGS.some((one) => word.startsWith(`${one}=`)) ? word.indexOf("=") + 1 : 0;
    if (flag > 0 || SECRET_FLAGS.includes(words[index - 1] ?? ""))
      writeSync(memory, "x".repeat(word.length - flag), place + flag);
    place += word.length + 1;
  }
  closeSync(memory);
}

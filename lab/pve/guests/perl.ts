/**
 * With PERL5OPT set, `qm` and `pvesh` keep a Perl process beside them (lab/pve/programs/qm.pl). The quorum check of a
 * start and the reads and writes of a VM's configuration then go through it, and through whatever it has loaded.
 */

import { readSync, writeFileSync } from "node:fs";
import { PveError } from "../errors.ts";

const [owner, socket = -1] = (process.env.LAB_PVE_PERL ?? "").split(" ").map(Number);

/** Child processes inherit the variable, but not the socket. */
export const hasPerl = owner === process.pid;

/** Throws what the Perl function dies with. It blocks, so that concurrent tasks cannot mix up their answers. */
export function callPerl(call: "quorum" | "load" | "write", vmid: number, text = ""): string {
  writeFileSync(socket, `${call} ${vmid} ${Buffer.from(text).toString("hex")}\n`);
  const chunk = Buffer.alloc(4096);
  let line = "";
  while (!line.endsWith("\n")) {
    const length = readSync(socket, chunk);
    if (length === 0) throw new PveError("the mock's Perl process has ended");
    line += chunk.toString("ascii", 0, length);
  }
  const [outcome, encoded = ""] = line.trim().split(" ");
  const answer = Buffer.from(encoded, "hex").toString();
  if (outcome !== "ok") throw new PveError(answer.trimEnd());
  return answer;
}

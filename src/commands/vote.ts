import { isIPv4 } from "node:net";
import { z } from "zod";
import { type CommandGroup, changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, type CommandContext, changeHere, type Done } from "../cli/run.ts";
import type { Host } from "../host/host.ts";
import { addVote, removeVoteHere, type VoteResult } from "../members/vote.ts";
import { makeConnections, needsPerson, parseTargets } from "../seat/ssh.ts";

const addCommand = defineCommand({
  name: "add",
  summary: "On a member: give a host outside the cluster one vote in it.",
  args: "<HOST>",
  flags: {
    address: [
      "--address <ADDRESS>",
      "where the members reach HOST (default: its address in the tailnet)",
      z.string().refine(isIPv4, "an IPv4 address").optional(),
    ],
    acceptRisk: riskFlag({
      guest: "HOST is a guest of this cluster, so its vote fails together with its node",
    }),
    ...changeFlags,
  },
  help: `HOST is what you would give to ssh, as root or with sudo: root@100.64.0.9,
pi@witness. It runs Debian, Ubuntu or Raspberry Pi OS, and lets the members
reach TCP 5403. It stores nothing of the cluster, so a Raspberry Pi will do.

Examples:
  tailmox vote add root@witness --dry-run
  tailmox vote add root@witness
  tailmox vote add admin@vps.example.com --address 203.0.113.7`,
  async run(flags, [host = ""]) {
    assertRoot();
    const [target] = parseTargets([host]);
    return changeHere("tailmox qdevice add", flags, async (place) => {
      const there = target && (await openWitness(place, target));
      if (!there) throw new Error("a host was named, and none was parsed");
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      return closing(await addVote(place.host, there, options, { ...place, progress: place.screen }));
    });
  },
});

const removeCommand = defineCommand({
  name: "remove",
  summary: "On a member: remove the third vote, whoever set it up.",
  flags: changeFlags,
  help: `Do this before a host joins or leaves, and when the number of members has become
odd. The vote host need not be there any more.

Examples:
  tailmox vote remove --dry-run
  tailmox vote remove`,
  async run(flags) {
    assertRoot();
    return changeHere("tailmox qdevice remove", flags, async (place) =>
      closing(await removeVoteHere(place.host, flags, { ...place, progress: place.screen })),
    );
  },
});

export const voteCommands: CommandGroup = {
  name: "qdevice",
  summary: "A third vote for two members (or one more for any even number): one may fail then.",
  commands: [addCommand, removeCommand],
  help: `Two members need both votes: when one is off, the other is read-only. With a
third vote, of a small host in a third place, the other goes on.

When it pays, and which side goes on after a cut: tailmox help vote

Examples:
  tailmox vote add root@witness
  tailmox vote remove`,
};

/** By the user's own ssh, which may have a question: a host key, a password. */
async function openWitness(
  { host, screen, ask }: CommandContext,
  target: ReturnType<typeof parseTargets>[number],
): Promise<Host> {
  const connections = makeConnections();
  const open = async () => {
    const shell = await connections.open(target);
    const { stdout } = await shell.run(["uname", "-n"], { timeoutMs: 20_000 });
    const name = /^[\w-]{1,63}/.exec(stdout)?.[0] ?? target.name;
    return host.other({ ...shell, name });
  };
  try {
    return await open();
  } catch (error) {
    if (!ask || !needsPerson(error)) throw error;
    screen.note(`ssh asks about ${target.name}:`);
    await connections.ask(target);
    return open();
  }
}

function closing(result: VoteResult): Done {
  const { outcome, cluster, address, votes, copies, sides } = result;
  const { quorum, expected } = votes.after;
  const lines = {
    "dry run": ["Dry run: nothing was changed."],
    "nothing to do":
      address === null
        ? [`"${cluster}" has no third vote.`]
        : [`${address} has its vote already. ${sides[0]}`],
    added: [
      `"${cluster}" has ${expected} votes now and needs ${quorum}; every member gets the one of ${address}.`,
      `Before: ${copies}`,
      "Next: tailmox status     Back: tailmox vote remove",
    ],
    removed: [
      `"${cluster}" has ${expected} votes now, of its members alone, and needs ${quorum}.`,
      `Before: ${copies}`,
      `Next: tailmox status     Back: tailmox vote add root@${address ?? "HOST"}`,
    ],
  }[outcome];
  return { outcome, result, lines: ["", ...lines] };
}

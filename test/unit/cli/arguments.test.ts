import { expect, test } from "bun:test";
import { Command as Parser } from "commander";
import { z } from "zod";
import { addCommand, defineCommand } from "../../../src/cli/command.ts";
import { upCommand } from "../../../src/commands/up.ts";
import { destinationOf, parseTargets } from "../../../src/membership/remote/ssh.ts";
import { whatIsMeant } from "../../../src/program.ts";

/** What a command with the arguments and the flag `--without` of `tailmox up` gets. */
async function given(...argv: string[]) {
  let got: unknown;
  const command = defineCommand({
    name: "up",
    summary: "",
    help: "",
    args: "[HOST...]",
    ...(upCommand.isArg && { isArg: upCommand.isArg }),
    flags: { without: ["--without <NAME...>", "names", z.array(z.string()).default([])] },
    run: (flags, hosts) => {
      got = [flags.without, hosts];
      return 0;
    },
  });
  const program = new Parser();
  addCommand(program, command, () => undefined);
  await program.parseAsync(["up", ...argv], { from: "user" });
  return got;
}

test("a flag that takes several names leaves the hosts alone", async () => {
  expect(await given("--without", "old", "root@a", "root@b")).toEqual([["old"], ["root@a", "root@b"]]);
  expect(await given("root@a", "--without", "old", "older")).toEqual([["old", "older"], ["root@a"]]);
  expect(await given("--without", "old,older")).toEqual([["old", "older"], []]);
});

test.each([
  ["--json status", "status --json"],
  ["--verbose --json doctor --fix", "doctor --verbose --json --fix"],
  ["--yes --create", "up --yes --create"],
  ["--cluster-name status --create", "up --cluster-name status --create"],
  ["--yes root@home.lan", "up --yes root@home.lan"],
  ["", "up"],
  ["spare pve5 --yes", "away pve5 --yes"],
  ["spare --undo pve5", "back pve5"],
  ["--yes spare pve5", "away --yes pve5"],
  ["--json ring", "forecast --ring --json"],
  ["--json policy print", "tailnet policy print --json"],
  ["--json stauts", "stauts --json"],
  ["--yes pve1 pve2", "up --yes pve1 pve2"],
  ["--json takeover", "failover --json"],
  ["--yes vote add root@witness", "qdevice add --yes root@witness"],
  ["--rehearse takeover pve1", "failover --test pve1"],
  ["--kept 104 takeover --delete", "failover --unreplicated 104 --delete"],
  ["takeover --kept=104", "failover --unreplicated=104"],
  ["copy --stop --keep 100 pve2", "replicate --remove --keep 100 pve2"],
  ["copy --log-file --stop", "replicate --log-file --stop"],
  ["--forget monitor off", "monitor off --purge"],
  ["latency --for 10m", "latency --duration 10m"],
  ["policy print --for headscale", "tailnet policy print --for headscale"],
  ["takeover --accept-risk alone alive,memory pve1", "failover --accept-risk=alone,alive,memory pve1"],
  ["move --accept-risk memory 100 --yes pve1", "migrate --accept-risk=memory 100 --yes pve1"],
  ["up --accept-risk cgnat lose-shh", "up --accept-risk cgnat lose-shh"],
  ["help takeover", "help takeover"],
  ["help remove node", "help remove node"],
  ["help upgrade ceph", "help upgrade ceph"],
  ["help copy", "replicate --help"],
  ["--json help tailnet policy", "tailnet policy --help"],
])("tailmox %s is tailmox %s", (typed, meant) => {
  expect(whatIsMeant(typed.split(" ").filter(Boolean))).toEqual(meant.split(" "));
});

test.each([
  ["root@home.lan:2222", "ssh://root@home.lan:2222"],
  ["[2001:db8::1]:22", "-p 22 2001:db8::1"],
  ["ssh://root@home.lan:2222", "ssh://root@home.lan:2222"],
  ["2001:db8::1", "2001:db8::1"],
  ["root@home.lan", "root@home.lan"],
])("ssh gets the host %s as %s", (typed, ssh) => {
  expect(parseTargets([typed]).flatMap(destinationOf)).toEqual(ssh.split(" "));
});

/** Turns off a Tailscale setting that harms a cluster, for `up` and `doctor --fix`. */

import { UserError } from "../../errors.ts";
import type { Step } from "../../host/step.ts";
import { type HurtfulSetting, hurtfulSettings, readTailnet, type TailnetStatus } from "./tailnet.ts";

type Named = Pick<HurtfulSetting, "name">;

function offFlag({ name }: Named): string {
  return name === "exit-node" ? "--exit-node=" : `--${name}=false`;
}

export function offCommand(setting: Named): string {
  return `tailscale set ${offFlag(setting)}`;
}

/**
 * Disables one setting of an existing login. `tailscale set` changes nothing else
 * (docs/dev/facts/tailscale.md#command-line).
 */
export function changeSetting(setting: HurtfulSetting, { mayLoseSsh }: { mayLoseSsh: boolean }): Step {
  const { name, why } = setting;
  const off = offCommand(setting);
  const undo = `tailscale set --${name}${name === "exit-node" ? "=NAME" : ""}`;
  return {
    name: `disable ${name}`,
    title: off,
    plainTitle: `turn off the setting ${name} of Tailscale`,
    why: `with this setting enabled, ${why}`,
    usually: "usually under 1 s",
    check: async (host) => {
      const facts = await readTailnet(host);
      return facts.kind === "answers" && !hurtfulSettings(facts.prefs).some((one) => one.name === name);
    },
    do: async (host) => {
      await host.change({ what: off, undo }, async (writer) => {
        const risk = name === "ssh" && mayLoseSsh ? ["--accept-risk=lose-ssh"] : [];
        const argv = ["tailscale", "set", offFlag(setting), ...risk] as const;
        const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 20_000 });
        if (exitCode === 0) return;
        throw new UserError("E_TAILNET_UNFIT", `${off} failed`, {
          likely: stderr.trim() || "tailscale gave no reason",
          fix: off,
        });
      });
      return "done";
    },
  };
}

/** Whether a host needs accept-dns to resolve this name, unless its /etc/hosts has it. */
export function isMagicDnsName(server: string, { self, peers }: TailnetStatus): boolean {
  const domain = self.dnsName.slice(self.dnsName.indexOf("."));
  return server.endsWith(domain) || peers.some(({ name }) => name === server);
}

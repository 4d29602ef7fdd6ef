import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { formatLanFallback, LAN_FALLBACK_FILE, type LanFallback } from "../../host/lan-fallback-file.ts";
import { readHomeLan } from "../../host/network.ts";
import { orFail } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import lanFallback from "./lan-fallback.sh" with { type: "text" };

/** A member by its tailnet address, with root's shell where there is one. */
interface HouseMember {
  readonly name: string;
  readonly address: string;
  readonly shell: Host | undefined;
}

/**
 * Members on one LAN learn each other's addresses there, and get the service that uses them while the tailnet is gone.
 * Undefined where all know what they have to; so it is with hosts that are each in a place of its own.
 */
export async function planLanFallbacks(members: readonly HouseMember[]): Promise<Step | undefined> {
  const housed = await Promise.all(
    members.map(async (member): Promise<HouseMember & LanFallback> => {
      const lan = member.shell ? await readHomeLan(member.shell).catch(() => "unknown" as const) : "unknown";
      return { ...member, lan };
    }),
  );
  const wanted = await Promise.all(
    housed.map(async (member) => {
      const { shell, name, lan } = member;
      if (!shell || lan === "unknown") return [];
      const before = (await shell.text(LAN_FALLBACK_FILE)) ?? "";
      const text = formatLanFallback(member, housed, before);
      return text === before && (text === "" || (await isInstalled(shell))) ? [] : [{ shell, name, text }];
    }),
  );
  const changes = wanted.flat();
  if (changes.length === 0) return undefined;
  const sharing = changes.filter(({ text }) => text !== "").map(({ name }) => name);
  return {
    name: "LAN fallback",
    ...(sharing.length > 0
      ? {
          title: `let corosync on ${sharing.join(", ")} use the LAN while the tailnet is down`,
          why: "a site with a majority of the votes can then start its guests without an internet connection",
        }
      : { title: `remove the LAN fallback from ${changes.map(({ name }) => name).join(", ")}` }),
    usually: "usually 2 s",
    optional: "house",
    check: async () => false,
    do: async () => {
      await Promise.all(
        changes.map(({ shell, text }) => (text ? install(shell, text) : removeLanFallback(shell))),
      );
      return sharing.length > 0 ? `${UNIT} is running` : "removed";
    },
  };
}

async function isInstalled(host: Reader): Promise<boolean> {
  const [script, unit, state] = await Promise.all([
    host.text(SCRIPT_PATH),
    host.text(UNIT_PATH),
    host.run(["systemctl", "is-active", UNIT], { timeoutMs: 10_000 }),
  ]);
  return script === HOUSE_SCRIPT && unit === SERVICE && state.exitCode === 0;
}

function install(host: Host, text: string): Promise<void> {
  const change = { what: `start ${UNIT}`, undo: `systemctl disable --now ${UNIT}` };
  return host.change(change, async (writer) => {
    await writer.write(LAN_FALLBACK_FILE, text, 0o644);
    await writer.write(SCRIPT_PATH, HOUSE_SCRIPT, 0o644);
    await writer.write(UNIT_PATH, SERVICE, 0o644);
    await must(writer, ["systemctl", "daemon-reload"]);
    await must(writer, ["systemctl", "enable", "--quiet", UNIT]);
    // It is for the boot after a power cut.
    await must(writer, ["sync", "--file-system", UNIT_PATH]);
    await must(writer, ["systemctl", "restart", UNIT]);
  });
}

/** The unit counts as well: purging an earlier package deleted the file, and left the unit behind. */
export async function hasLanFallback(host: Pick<Reader, "text">): Promise<boolean> {
  const texts = await Promise.all([LAN_FALLBACK_FILE, UNIT_PATH, SCRIPT_PATH].map((path) => host.text(path)));
  return texts.some((text) => text !== undefined);
}

export function removeLanFallback(host: Host): Promise<void> {
  return host.change({ what: `remove ${UNIT}`, undo: "tailmox up" }, async (writer) => {
    await writer.run(["systemctl", "disable", "--quiet", "--now", UNIT], { timeoutMs: 30_000 });
    // The file last: while it is there, this can be done again.
    for (const path of [UNIT_PATH, SCRIPT_PATH, LAN_FALLBACK_FILE]) await writer.remove(path);
    await writer.run(["systemctl", "daemon-reload"], { timeoutMs: 30_000 });
  });
}

const must = orFail(
  (command, likely) =>
    new UserError("E_COMMAND_FAILED", `${command} failed`, {
      likely,
      fix: `check systemctl status ${UNIT}, then run tailmox up again`,
    }),
);

const UNIT = "tailmox-house.service";
const UNIT_PATH = `/etc/systemd/system/${UNIT}`;
const SCRIPT_PATH = "/var/lib/tailmox/house.sh";

/** Not after corosync, which waits a minute at a boot without internet: that minute counts. */
const SERVICE = `# Written by tailmox.
[Unit]
Description=tailmox: lets the members of this house use their LAN while the tailnet is gone
After=network.target

[Service]
ExecStart=/bin/sh ${SCRIPT_PATH}
Restart=always
RestartSec=10

[Install]
WantedBy=multi-user.target
`;

/**
 * In sh, as members need not have tailmox. It gives this host's own corosync the LAN as link 1, and touches neither
 * /etc/pve nor the votes: so corosync's key decides who is let in, and its count whether there is a quorum. It does so
 * once all of this has held for a minute, and ends when it has not held for as long:
 * - a member of this house is on the LAN, and does not answer in the tailnet;
 * - no member elsewhere is heard: members that hear only some of the others never agree on a ring
 *   (docs/facts/corosync.md#changing-links);
 * - the house has the majority of all votes.
 * It runs all the time: a host that kept its tailnet has to take part for one that has booted without.
 */
export const HOUSE_SCRIPT = lanFallback;

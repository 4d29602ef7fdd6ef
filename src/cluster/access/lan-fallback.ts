import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host, Reader } from "../../host/host.ts";
import {
  formatLanFallback,
  LAN_FALLBACK_FILE,
  type LanFallback,
  ON_LAN_MARK,
} from "../../host/lan-fallback-file.ts";
import { isMasked } from "../../host/mask.ts";
import { readHomeLan } from "../../host/network.ts";
import type { Failure } from "../../host/run.ts";
import { runsReplacedScript } from "../../host/running-unit.ts";
import type { Step } from "../../host/step.ts";
import {
  hasFiles,
  installUnit,
  isActive,
  isActiveOrMasked,
  removeUnit,
  unitFile,
  unitPath,
} from "../../host/unit.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { isQuorate, STATS_QUERY } from "../../pve/corosync/runtime.ts";
import lanFallback from "./lan-fallback.sh" with { type: "text" };

/** A node with its tailnet address, and a root connection if it is reachable. */
interface SiteNode {
  readonly name: string;
  readonly address: string;
  readonly shell: Host | undefined;
  readonly site?: string | undefined;
}

/**
 * Plans the step that gives nodes on the same LAN each other's LAN addresses, and the service that uses them while the
 * tailnet is down. Returns undefined if nothing has to change, as when every node is at a different site.
 */
export async function planLanFallbacks(members: readonly SiteNode[]): Promise<Step | undefined> {
  const withLans = await Promise.all(
    members.map(async (member): Promise<SiteNode & LanFallback> => {
      const lan = member.shell ? await readHomeLan(member.shell).catch(() => "unknown" as const) : "unknown";
      return { ...member, lan };
    }),
  );
  const wanted = await Promise.all(
    withLans.map(async (member) => {
      const { shell, name, lan } = member;
      if (!shell || lan === "unknown") return [];
      const before = (await shell.text(LAN_FALLBACK_FILE)) ?? "";
      const text = formatLanFallback(member, withLans, before);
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
    do: async () => {
      await Promise.all(
        changes.map(({ shell, text }) => (text ? install(shell, text) : removeLanFallback(shell))),
      );
      return sharing.length > 0 ? `${UNIT} is running` : "removed";
    },
  };
}

async function isInstalled(host: Reader): Promise<boolean> {
  const checks = await Promise.all([hasFiles(host, FILES), isActiveOrMasked(host, UNIT)]);
  return checks.every(Boolean);
}

/** Without `text`, it only updates: the addresses stay, and so does the owner's choice to stop the service. */
async function install(host: Host, text?: string): Promise<void> {
  const addresses = text === undefined ? [] : [{ path: LAN_FALLBACK_FILE, text }];
  const mustRun = text !== undefined || (await isActive(host, UNIT));
  await host.change({ what: `install ${UNIT}`, undo: `systemctl disable --now ${UNIT}` }, (writer) =>
    installUnit(writer, {
      files: [...addresses, ...FILES],
      enable: text === undefined ? [] : [SERVICE],
      flush: addresses.map(({ path }) => path),
      restart: mustRun ? [UNIT] : [],
      unlessMasked: [UNIT],
      failure: commandFailed,
    }),
  );
}

/** Plans the update of an installed fallback. It keeps its addresses, and stays off if the owner has stopped it. */
export async function lanFallbackUpdate(here: Reader): Promise<Step[]> {
  const isDue =
    (await here.text(UNIT_PATH)) !== undefined &&
    !(await isMasked(here, UNIT)) &&
    (!(await hasFiles(here, FILES)) || (await runsReplacedScript(here, UNIT, SCRIPT_PATH))) &&
    (await isAtRest(here));
  const step: Step = {
    name: "LAN fallback",
    title: `update ${UNIT}`,
    usually: "usually 2 s",
    do: (host) => install(host).then(() => "updated"),
  };
  return isDue ? [step] : [];
}

/** Whether the script neither uses the LAN nor counts the minute before it does. A restart could forget both. */
async function isAtRest(here: Reader): Promise<boolean> {
  const conf = await here.text(LOCAL_CONF);
  if (conf === undefined) return true;
  if (ON_LAN_MARK.test(conf) || !(await isQuorate(here))) return false;
  // pmxcfs removes the mark whenever nodes meet. Until the script restores it, only corosync knows of the link.
  const { exitCode, stdout } = await here.run(STATS_QUERY, { timeoutMs: 10_000 });
  const links = [...stdout.matchAll(/\.link(\d)\.connected /g)];
  return exitCode === 0 && links.every(([, link]) => link === "0" || conf.includes(`ring${link}_addr`));
}

/** The unit is checked too, because purging an earlier package deleted the configuration and left the unit behind. */
export async function hasLanFallback(host: Pick<Reader, "text">): Promise<boolean> {
  const texts = await Promise.all([LAN_FALLBACK_FILE, UNIT_PATH, SCRIPT_PATH].map((path) => host.text(path)));
  return texts.some(Boolean);
}

export function removeLanFallback(host: Host): Promise<void> {
  return host.change({ what: `remove ${UNIT}`, undo: "tailmox up" }, (writer) =>
    removeUnit(writer, { disable: [UNIT], files: [UNIT_PATH, SCRIPT_PATH, LAN_FALLBACK_FILE] }),
  );
}

const commandFailed: Failure = (command, likely) =>
  new UserError("E_COMMAND_FAILED", `${command} failed`, {
    likely,
    fix: `check systemctl status ${UNIT}, then run ${advised("up")} again`,
  });

const UNIT = "tailmox-house.service";
const UNIT_PATH = unitPath(UNIT);
const SCRIPT_PATH = "/var/lib/tailmox/house.sh";

/**
 * The service does not wait for corosync. Without internet, corosync's start takes a minute, and that minute should
 * count towards the script's own delay.
 */
const SERVICE = unitFile(
  UNIT,
  `# Written by tailmox.
[Unit]
Description=tailmox: connects this site's nodes over their LAN while the tailnet is unreachable
After=network.target

[Service]
ExecStart=/bin/sh ${SCRIPT_PATH}
Restart=always
RestartSec=10

[Install]
WantedBy=multi-user.target
`,
);

/**
 * This is a shell script, because a node need not have tailmox. It adds the LAN as a second link of the local corosync, and
 * changes neither /etc/pve nor the votes, so corosync's key and vote count still decide on membership and quorum. It
 * switches to the LAN once all of the following have held for a minute, and back once they have not held for as long:
 * - A node at this site is on the LAN, but does not respond over the tailnet.
 * - No node at another site is connected, because nodes that reach only some of the others never agree on a ring
 *   (docs/dev/facts/corosync.md#changing-links).
 * - The site has a majority of the votes.
 *
 * It runs permanently, because a node that still has its tailnet must cooperate with one that has booted without it.
 * The installed file is compared with this text, so any edit reaches the nodes with the next update.
 */
export const LAN_FALLBACK_SCRIPT = lanFallback;

const FILES = [{ path: SCRIPT_PATH, text: LAN_FALLBACK_SCRIPT }, SERVICE];

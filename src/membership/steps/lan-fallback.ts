import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import {
  formatLanFallback,
  LAN_FALLBACK_FILE,
  type LanFallback,
  ON_LAN_MARK,
} from "../../host/lan-fallback-file.ts";
import { readHomeLan } from "../../host/network.ts";
import { orFail } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";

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
export const HOUSE_SCRIPT = `# Written by tailmox. Gives corosync the LAN while the tailnet is gone.
own=/etc/corosync/corosync.conf
house=${LAN_FALLBACK_FILE}
mark='${ON_LAN_MARK}'
me=$(uname -n | cut -d. -f1)
seconds() { cut -d. -f1 /proc/uptime; }
marked() { grep -qsxF "$mark" "$own"; }
plain() { if marked; then grep -v -e "^$mark" -e ring1_addr: "$own"; else cat "$own"; fi; }
put() { [ -s "$own.lan" ] && sync "$own.lan" && mv "$own.lan" "$own"; }
reload() { timeout 20 corosync-cfgtool -R >/dev/null; }
# A line for each node: id, name, votes, address in the tailnet, address on the LAN or "-".
nodes() {
  plain | awk 'FILENAME != "-" { lan[$1] = $2; next }
    { sub(/#.*/, "") }
    $1 == "nodeid:" { id = $2 }
    $1 == "name:" { name = $2 }
    $1 == "quorum_votes:" { votes = $2 }
    $1 == "ring0_addr:" { at = $2 }
    $1 == "device" { print 0, "-", 1, "-", "-" }
    /}/ { if (at != "") print id, name, (votes == "" ? 1 : votes), at, (at in lan ? lan[at] : "-"); at = votes = "" }' "$house" -
}
# Every node needs an address on each link. Those elsewhere get theirs of link 0, which stays down.
with_lan() {
  echo "$mark"
  awk 'FILENAME == ARGV[1] { lan[$1] = $2; next }
    { print }
    $1 == "ring0_addr:" { print "    ring1_addr: " ($2 in lan ? lan[$2] : $2) }' "$house" "$own"
}
hears() { case "$stats" in *".node$1.link$2.connected (u8) = 1"*) ;; *) return 1 ;; esac; }
answers() { ping -n -q -c 1 -W 1 "$1" >/dev/null 2>&1; }
# Proxmox's firewall drops echoes, but not the question who has that address.
is_there() { answers "$1" || ip neigh show "$1" | grep -q lladdr; }
needs_lan() {
  # As nearly always, all are heard.
  case "$stats" in '' | *'.link0.connected (u8) = 0'*) ;; *) return 1 ;; esac
  ! plain | grep -q '^[^#]*ring[1-7]_addr:' || return 1
  nodes | {
    all=0 here=0 needy='' at_home=''
    while read -r id name votes tailnet lan; do
      all=$((all + votes))
      if [ "$lan" = - ]; then
        ! hears "$id" 0 || exit 1
        continue
      fi
      here=$((here + votes))
      if [ "$name" = "$me" ]; then
        ip -o address show | grep -qF " $lan/" && at_home=yes
      elif ! hears "$id" 0; then
        if hears "$id" 1 || { ! answers "$tailnet" && is_there "$lan"; }; then needy=yes; fi
      fi
    done
    [ -n "$at_home" ] && [ -n "$needy" ] && [ $((2 * here)) -gt "$all" ]
  }
}

on='' since=$(seconds)
if marked; then on=yes; fi
while sleep 5; do
  [ -s "$own" ] || { on='' since=$(seconds); continue; }
  stats=$(timeout 5 corosync-cmapctl -m stats stats.knet. 2>/dev/null)
  wanted=''
  if needs_lan; then wanted=yes; fi
  if [ "$wanted" = "$on" ]; then
    since=$(seconds)
  elif [ $(($(seconds) - since)) -ge 60 ] && [ -n "$stats" ]; then
    on=$wanted since=$(seconds)
    if [ -n "$on" ]; then
      echo "members of this house do not answer in the tailnet: corosync uses the LAN"
    else
      echo "corosync uses the tailnet alone again"
      plain >"$own.lan" && put && reload
    fi
  fi
  [ -n "$on" ] && [ -n "$stats" ] || continue
  # pmxcfs puts the cluster's file back whenever members meet, and any member's reload would then take the link away.
  marked || grep -q '^[^#]*ring[1-7]_addr:' "$own" || { with_lan >"$own.lan" && put; }
  case "$stats" in *.link1.*) ;; *) reload ;; esac
done
`;

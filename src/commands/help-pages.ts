import everyday from "../../docs/guide/everyday.md" with { type: "text" };
import failover from "../../docs/guide/failover.md" with { type: "text" };
import howItWorks from "../../docs/guide/how-it-works.md" with { type: "text" };
import quickStart from "../../docs/guide/quick-start.md" with { type: "text" };
import restore from "../../docs/guide/restore.md" with { type: "text" };
import uninstall from "../../docs/guide/uninstall.md" with { type: "text" };
import backups from "../../docs/howto/backups.md" with { type: "text" };
import cluster from "../../docs/howto/cluster.md" with { type: "text" };
import directories from "../../docs/howto/directories.md" with { type: "text" };
import guestNetwork from "../../docs/howto/guest-network.md" with { type: "text" };
import install from "../../docs/howto/install.md" with { type: "text" };
import links from "../../docs/howto/links.md" with { type: "text" };
import lvmThin from "../../docs/howto/lvm-thin.md" with { type: "text" };
import monitoring from "../../docs/howto/monitoring.md" with { type: "text" };
import protection from "../../docs/howto/protection.md" with { type: "text" };
import quorum from "../../docs/howto/quorum.md" with { type: "text" };
import replication from "../../docs/howto/replication.md" with { type: "text" };
import restorePoints from "../../docs/howto/restore-points.md" with { type: "text" };
import setupStages from "../../docs/howto/setup-stages.md" with { type: "text" };
import space from "../../docs/howto/space.md" with { type: "text" };
import tailnet from "../../docs/howto/tailnet.md" with { type: "text" };
import upgrade from "../../docs/howto/upgrade.md" with { type: "text" };
import zfs from "../../docs/howto/zfs.md" with { type: "text" };
import commands from "../../docs/reference/commands.md" with { type: "text" };
import errors from "../../docs/reference/errors.md" with { type: "text" };
import glossary from "../../docs/reference/glossary.md" with { type: "text" };
import hostChanges from "../../docs/reference/host-changes.md" with { type: "text" };
import requirements from "../../docs/reference/requirements.md" with { type: "text" };
import scripting from "../../docs/reference/scripting.md" with { type: "text" };
import settings from "../../docs/reference/settings.md" with { type: "text" };
import unattended from "../../docs/reference/unattended.md" with { type: "text" };
import failoverCases from "../../docs/trouble/failover-cases.md" with { type: "text" };
import recovery from "../../docs/trouble/recovery.md" with { type: "text" };
import troubleshooting from "../../docs/trouble/troubleshooting.md" with { type: "text" };
import withoutTailmox from "../../docs/trouble/without-tailmox.md" with { type: "text" };
import security from "../../SECURITY.md" with { type: "text" };

type Pages = Readonly<Record<string, string>>;

/** The pages that the executable carries, in the order in which they are listed. */
export const GROUPS: Readonly<Record<string, Pages>> = {
  "The guide": {
    "how-it-works": howItWorks,
    "quick-start": quickStart,
    everyday,
    failover,
    restore,
    uninstall,
  },
  "How to": {
    install,
    "setup-stages": setupStages,
    tailnet,
    quorum,
    cluster,
    replication,
    "lvm-thin": lvmThin,
    zfs,
    "restore-points": restorePoints,
    space,
    backups,
    directories,
    protection,
    "guest-network": guestNetwork,
    monitoring,
    upgrade,
    links,
  },
  Trouble: {
    troubleshooting,
    "failover-cases": failoverCases,
    recovery,
    "without-tailmox": withoutTailmox,
  },
  Reference: {
    requirements,
    commands,
    settings,
    errors,
    scripting,
    glossary,
    "host-changes": hostChanges,
    unattended,
    security,
  },
};

export const TOPICS: Pages = Object.fromEntries(Object.values(GROUPS).flatMap(Object.entries));

export function titleOf(page: string): string {
  return page.slice(0, page.indexOf("\n")).replace(/^# |`/g, "");
}

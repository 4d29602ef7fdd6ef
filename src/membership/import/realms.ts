import { isIP } from "node:net";
import {
  isOn,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import type { PlanLines } from "./format.ts";
import { isGlobalAddress } from "./same-storage.ts";

interface MergedRealms extends Pick<PlanLines, "left"> {
  /** The cluster's domains.cfg. */
  readonly text: string;
  readonly added: readonly string[];
  /** The realms that use the same directory on both sides, and those that may use a different one in the cluster. */
  readonly same: ReadonlySet<string>;
  readonly others: ReadonlySet<string>;
}

/**
 * Merges domains.cfg, but keeps the cluster's default realm. `before` is the cluster's file from when this host left
 * it, and a realm that was common to both then still is.
 */
export function mergeRealms(own: string, cluster: string, before = ""): MergedRealms {
  const old = new Map(parseSections(before).map((section) => [section.id, directoryOf(section)]));
  const there = new Map(parseSections(cluster).map((section) => [section.id, section]));
  // Every cluster has the realms "pam" and "pve", even if its file does not list them.
  const mine = parseSections(own).filter(({ type }) => type !== "pam" && type !== "pve");
  const added = mine.filter(({ id }) => !there.has(id));
  const known = mine.flatMap((realm): [string, boolean][] => {
    const other = there.get(realm.id);
    if (!other) return [];
    const directory = directoryOf(realm);
    const isSame =
      directory === directoryOf(other) && (old.get(realm.id) === directory || isOneDirectory(realm));
    return [[realm.id, isSame]];
  });
  const others = known.flatMap(([id, isSame]) => (isSame ? [] : [id]));
  const proposed = parseSections(own).filter((realm) => {
    const other = there.get(realm.id);
    return isOn(realm, "default") && !(other && isOn(other, "default"));
  });
  return {
    text: putSections(
      cluster,
      added.map((realm) => withSetting(realm, "default", undefined)),
    ),
    added: added.map(({ id }) => id),
    same: new Set(known.flatMap(([id, isSame]) => (isSame ? [id] : []))),
    others: new Set(others),
    left: [
      ...others.map(
        (id) =>
          `authentication realm "${id}": the cluster's realm of this name may use a different directory`,
      ),
      ...proposed.map(({ id }) => `authentication realm "${id}" as the default on the login page`),
    ],
  };
}

/**
 * Two sites may each have an LDAP server at the same private address. An OpenID provider is identified by its
 * certificate.
 */
function isOneDirectory(realm: Section): boolean {
  if (realm.type === "openid") return true;
  const servers = [setting(realm, "server1"), setting(realm, "server2")].flatMap((server) => server ?? []);
  return (
    servers.length > 0 &&
    servers.every((server) => (isIP(server) ? isGlobalAddress(server) : PUBLIC.test(server)))
  );
}

const PUBLIC = /\.(?!(?:local|localdomain|lan|home|internal|intranet|corp|arpa)$)[a-z]{2,}$/i;

/** Serializes the settings that identify a realm's directory. */
function directoryOf({ type, settings }: Section): string {
  const telling = settings.filter(([key]) => !["default", "comment"].includes(key));
  return [type, ...telling.map(([key, value]) => `${key} ${value}`).sort()].join("\n");
}

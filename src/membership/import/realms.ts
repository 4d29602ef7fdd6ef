import { isIP } from "node:net";
import {
  isOn,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import { isOneForAll } from "./same-storage.ts";

interface MergedRealms {
  /** The cluster's domains.cfg. */
  readonly text: string;
  readonly added: readonly string[];
  /** That ask the same directory on both sides, and that may ask another one in the cluster. */
  readonly same: ReadonlySet<string>;
  readonly others: ReadonlySet<string>;
  /** In words. */
  readonly left: readonly string[];
}

/**
 * Which one the login page proposes is the cluster's to say. `before` is the cluster's file as it was when this host left
 * it: what was one realm then still is.
 */
export function mergeRealms(own: string, cluster: string, before = ""): MergedRealms {
  const old = new Map(parseSections(before).map((section) => [section.id, directoryOf(section)]));
  const there = new Map(parseSections(cluster).map((section) => [section.id, section]));
  // Every cluster has the two realms of Proxmox itself, also where its file does not name them.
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
  const proposed = added.filter((realm) => isOn(realm, "default"));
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

/** Two homes may each have an LDAP server at one private address; an OpenID provider is known by its certificate. */
function isOneDirectory(realm: Section): boolean {
  if (realm.type === "openid") return true;
  const servers = [setting(realm, "server1"), setting(realm, "server2")].flatMap((server) => server ?? []);
  return (
    servers.length > 0 &&
    servers.every((server) => (isIP(server) ? isOneForAll(server) : PUBLIC.test(server)))
  );
}

const PUBLIC = /\.(?!(?:local|localdomain|lan|home|internal|intranet|corp|arpa)$)[a-z]{2,}$/i;

/** Without what is only shown. */
function directoryOf({ type, settings }: Section): string {
  const telling = settings.filter(([key]) => !["default", "comment"].includes(key));
  return [type, ...telling.map(([key, value]) => `${key} ${value}`).sort()].join("\n");
}

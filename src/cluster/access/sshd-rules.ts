/** What the nodes need from each other's sshd, judged by the output of `sshd -T` (docs/dev/facts/hosts.md#roots-login). */

import { covers, parsePrefix } from "../../ip.ts";

/** A login of root from another node. */
export interface Login {
  /** The words of a setting that applies to this login, by its keyword in any case. */
  readonly setting: (keyword: string) => readonly string[];
  readonly source: string;
  readonly address: string;
  readonly groups: readonly string[];
  /** With ssh.socket, systemd decides where sshd listens. */
  readonly hasSocket: boolean;
}

interface Rule {
  readonly keyword: string;
  readonly isBroken: (words: readonly string[], login: Login) => boolean;
  /** The value for a Match block that makes an exception for the nodes, or what to do if no such block can. */
  readonly remedy: { readonly value: string } | { readonly edit: string };
  /** Only live migration needs it. */
  readonly isForTunnel?: true;
}

const needs = (keyword: string, value: string, ...others: string[]): Rule => ({
  keyword,
  isBroken: (words) => !words.some((word) => word === value || others.includes(word)),
  remedy: { value },
});

const KEY_FILES = /^(?:(?:%h|~|\/root|\/%u)\/)?\.ssh\/authorized_keys$|^\/etc\/pve\/priv\/authorized_keys$/;
const lacksRsa = (words: readonly string[]) => !/(?:^|,)rsa-sha2-\d+(?:,|$)/.test(words.join());
const listensOn22 = ({ setting }: Login) => setting("ListenAddress").some((one) => one.endsWith(":22"));
const RESTRICT = "use the firewall to restrict who can reach port 22";

const RULES: readonly Rule[] = [
  needs("PermitRootLogin", "prohibit-password", "without-password", "yes"),
  needs("PubkeyAuthentication", "yes"),
  needs("AuthenticationMethods", "publickey", "any"),
  needs("ForceCommand", "none"),
  needs("ChrootDirectory", "none", "/"),
  { keyword: "AllowUsers", isBroken: (words, login) => !namesRoot(words, login), remedy: { value: "root" } },
  {
    keyword: "AllowGroups",
    isBroken: (words, login) => !namesGroup(words, login),
    remedy: { value: "root" },
  },
  { keyword: "DenyUsers", isBroken: namesRoot, remedy: { edit: "take root out of DenyUsers" } },
  { keyword: "DenyGroups", isBroken: namesGroup, remedy: { edit: "take root's groups out of DenyGroups" } },
  {
    keyword: "AuthorizedKeysFile",
    isBroken: (words) => !words.some((word) => KEY_FILES.test(word)),
    remedy: { edit: "add .ssh/authorized_keys to AuthorizedKeysFile" },
  },
  ...["PubkeyAcceptedAlgorithms", "HostKeyAlgorithms"].map((keyword) => ({
    keyword,
    isBroken: lacksRsa,
    remedy: { edit: `allow rsa-sha2-512 in ${keyword}, because Proxmox uses RSA keys` },
  })),
  {
    keyword: "HostKey",
    isBroken: (words) => !words.some((word) => word.endsWith("/ssh_host_rsa_key")),
    remedy: { edit: 'add "HostKey /etc/ssh/ssh_host_rsa_key" below the HostKey line' },
  },
  { ...needs("AddressFamily", "any", "inet"), remedy: { edit: "set AddressFamily to any" } },
  {
    keyword: "Port",
    isBroken: (words, login) => !login.hasSocket && !listensOn22(login) && !words.includes("22"),
    remedy: { edit: `add "Port 22" below the Port line, and ${RESTRICT}` },
  },
  {
    keyword: "ListenAddress",
    isBroken: (words, login) => {
      // If IPv4 or port 22 is missing altogether, the rules above say so.
      if (login.setting("AddressFamily").includes("inet6")) return false;
      const port = listensOn22(login) || login.setting("Port").includes("22") ? /:22$/ : /:\d+$/;
      return (
        !login.hasSocket && !words.some((one) => ["0.0.0.0", login.address].includes(one.replace(port, "")))
      );
    },
    // The tailnet address would not do, because it does not exist yet when sshd starts.
    remedy: { edit: `replace the ListenAddress of port 22 with "ListenAddress 0.0.0.0:22", and ${RESTRICT}` },
  },
  { ...needs("DisableForwarding", "no"), isForTunnel: true },
  { ...needs("AllowTcpForwarding", "local", "yes", "all"), isForTunnel: true },
  { ...needs("AllowStreamLocalForwarding", "local", "yes", "all"), isForTunnel: true },
];

/** The rules that any of these logins breaks, each with the words of its setting. */
export function brokenRules(logins: readonly Login[]): (Rule & { readonly words: readonly string[] })[] {
  return RULES.flatMap((rule) => {
    const login = logins.find((one) => {
      const words = one.setting(rule.keyword);
      // sshd leaves out a list that is not set.
      return words.length > 0 && rule.isBroken(words, one);
    });
    return login ? [{ ...rule, words: login.setting(rule.keyword) }] : [];
  });
}

function namesRoot(patterns: readonly string[], { source }: Login): boolean {
  const isSource = (pattern: string) => {
    const [range, address] = [parsePrefix(pattern), parsePrefix(`${source}/32`)];
    return range && address ? covers(range, address) : matches(pattern, source);
  };
  return patterns.some((pattern) => {
    const [user = "", from = "*"] = pattern.split("@");
    const hosts = from.split(",");
    const isExcluded = hosts.some((one) => one.startsWith("!") && isSource(one.slice(1)));
    return matches(user, "root") && hosts.some(isSource) && !isExcluded;
  });
}

function namesGroup(patterns: readonly string[], { groups }: Login): boolean {
  return patterns.some((pattern) => groups.some((group) => matches(pattern, group)));
}

function matches(pattern: string, text: string): boolean {
  const source = pattern.replace(/\*+|\W/g, (one) =>
    one[0] === "*" ? ".*" : one === "?" ? "." : `\\${one}`,
  );
  return new RegExp(`^${source}$`).test(text);
}

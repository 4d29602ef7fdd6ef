/** Finds the shell commands in a message, because one that is wrapped over two lines cannot be pasted. */

/** Splits a line at its spaces, except for those inside a command. */
export function unbreakableParts(line: string): string[] {
  const words = line.split(" ");
  const parts: string[] = [];
  for (let at = 0; at < words.length;) {
    const end = startsCommand(words, at) ? endOfCommand(words, at) : at + 1;
    parts.push(words.slice(at, end).join(" "));
    at = end;
  }
  return parts;
}

function startsCommand(words: readonly string[], at: number): boolean {
  const program = words[at]?.replace(/^[("]/, "") ?? "";
  // The program's name is also the subject of many sentences.
  if (program === "tailmox") return SUBCOMMANDS.has(withoutPunctuation(words[at + 1] ?? ""));
  return PROGRAMS.has(program) || OPERATOR.test(words[at - 1] ?? "");
}

/** Returns the index after the command's last word. A shell reads on after a line that ends with an operator. */
function endOfCommand(words: readonly string[], start: number): number {
  let quote: string | undefined;
  let unquotedEnd = start + 1;
  for (let at = start + 1; at < words.length; at++) {
    const word = words[at] ?? "";
    if (quote === undefined && isProse(words, at)) return at;
    for (const { 0: mark, index } of word.matchAll(/['"]/g)) {
      // Elsewhere in a word it is an apostrophe, or the end of a command that is itself quoted.
      if (quote === undefined && (index === 0 || word[index - 1] === "=")) quote = mark;
      else if (quote === mark) quote = undefined;
    }
    if (quote !== undefined) continue;
    unquotedEnd = at + 1;
    if (OPERATOR.test(word) || (word !== "." && /[.,;:?]$/.test(word))) break;
  }
  return unquotedEnd;
}

function isProse(words: readonly string[], at: number): boolean {
  const word = words[at] ?? "";
  const before = words[at - 1] ?? "";
  if (`${before} ${word}` === "monitor on" || (word === "no" && before.startsWith("-"))) return false;
  return (
    word === "" ||
    word.startsWith("(") ||
    (PROSE.has(word) && at < words.length - 1) ||
    ENDINGS.has(withoutPunctuation(word))
  );
}

function withoutPunctuation(word: string): string {
  return word.replace(/[.,;:?)"]+$/, "");
}

function setOf(...lines: readonly string[]): ReadonlySet<string> {
  return new Set(lines.flatMap((line) => line.split(" ")));
}

const OPERATOR = /^(?:&&|\|\|?)$/;

const SUBCOMMANDS = setOf(
  "admit attach away back bandwidth check config doctor failback failover forecast guest help latency leave",
  "migrate monitor network qdevice recover remove replicate restore setup status support tailnet testbed",
  "tune undo up upgrade",
);

const PROGRAMS = setOf(
  "apt apt-get cat ceph chmod chronyc corosync-cfgtool corosync-cmapctl corosync-quorumtool cp curl df dmesg",
  "dpkg du echo getent grep ha-manager headscale hostnamectl ifreload ip iptables journalctl kill ln ls",
  "lvchange lvconvert lvextend lvremove lvrename lvs",
  "mkdir modprobe mv nft ntpq pct ping proxmox-boot-tool pve-firewall pveceph pvecm pvenode pvesh pvesm",
  "pvesr pveum qm qmrestore rm rmdir scp sed ss ssh ssh-copy-id ssh-keygen sysctl systemctl tailscale",
  "tar tc timedatectl touch umount vzdump zfs zpool",
);

/** Words with which a sentence goes on after a command. */
const PROSE = setOf(
  "a adds adjusts after also an and are as at because before but by can cannot could did does exited",
  "explains fails for from gave had has if in is it lists may measures must no of on once only or",
  "printed reports reserves says sets shows so tests that the then timed to unless until was when which",
  "while will with without would",
);

/** These go on with the sentence even if they are its last word. */
const ENDINGS = setOf("again failed first here instead later manually there too");

import { editHosts, editTemplate, readBlock, resolveIn } from "../../../src/cluster/hosts-file.ts";
import { parseUnits } from "../../../src/cluster/inspection/node-facts.ts";
import { countUnrest } from "../../../src/cluster/unrest.ts";
import { wrap } from "../../../src/format.ts";
import { clean } from "../../../src/health/support.ts";
import { parseClockSync } from "../../../src/host/clock-skew.ts";
import { managesHosts } from "../../../src/host/cloud-init.ts";
import { parseFreeBytes } from "../../../src/host/free-space.ts";
import { readGathered } from "../../../src/host/gather.ts";
import { parseJson } from "../../../src/host/json.ts";
import { plain, redact } from "../../../src/host/log.ts";
import { parseAddresses, parseGateways, parseNeighbours, parseResolvers } from "../../../src/host/network.ts";
import { parseEchoes, parseOwnMtu, parsePingRefusal } from "../../../src/host/ping.ts";
import { parseFacts, readPacket } from "../../../src/links/discovery/beacon-protocol.ts";
import { parseSettingsFile } from "../../../src/links/forecast/timers.ts";
import { isFirewallOn } from "../../../src/membership/import/firewall-settings.ts";
import { listen } from "../../../src/membership/remote/remote-up.ts";
import { expiredGrants, hasOwnLine, ownersOf } from "../../../src/membership/steps/authorize.ts";
import { parseSs, parseWho } from "../../../src/membership/up/lockout.ts";
import { readReport } from "../../../src/monitor/peers.ts";
import { knetStats, parseCmap } from "../../../src/pve/corosync/cmap.ts";
import { editCorosyncConf, parseCorosyncConf } from "../../../src/pve/corosync/conf.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { parseFirewall } from "../../../src/pve/firewall.ts";
import { allVolumesOf, parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { parseMembers } from "../../../src/pve/membership.ts";
import { parsePublishedAddress, parsePveVersion } from "../../../src/pve/node.ts";
import { parseGroup, waitingMs } from "../../../src/pve/pmxcfs.ts";
import { readJoinOutput } from "../../../src/pve/pvecm.ts";
import { parseQuorum } from "../../../src/pve/quorum.ts";
import { inFstab, inStorages } from "../../../src/pve/remote-servers.ts";
import { longestPauseMs, scheduleError } from "../../../src/pve/replication/schedule.ts";
import { failedCopies, lateCopies } from "../../../src/pve/replication/state.ts";
import { parseKnownHost } from "../../../src/pve/ssh.ts";
import { parseShaping, parseUplinks } from "../../../src/state/records/bandwidth.ts";
import { parseRouter } from "../../../src/state/uplinks.ts";
import { formatRefusal } from "../../../src/tailnet/api/http.ts";
import { saysManagedElsewhere } from "../../../src/tailnet/api/tailscale.ts";
import { readLoginAnswer, unmentionedFlags } from "../../../src/tailnet/cli/login.ts";
import { parsePongs } from "../../../src/tailnet/cli/ping.ts";
import { readPort443, servicesWithWebPage } from "../../../src/tailnet/cli/serve.ts";
import { parsePrefs, parseStatus } from "../../../src/tailnet/cli/tailnet.ts";
import { readPolicy } from "../../../src/tailnet/policy/read-policy.ts";
import { parsePolicyText } from "../../../src/tailnet/policy/text.ts";
import { survives } from "./texts.ts";

const ENTRY = { address: "100.64.0.1", name: "pve1", dnsName: "pve1.ts.net" };
const HOSTS = "127.0.0.1 localhost\n192.168.1.20 pve1.lan pve1 nas # by hand\n";
const CONF =
  "totem {\n  cluster_name: tailmox\n  token: 3000\n}\nnodelist {\n  node {\n    name: pve1 # x\n  }\n}\n";
const STATUS = `{"Version":"1.102.3","BackendState":"Running","Self":{"DNSName":"pve1.ts.net.","TailscaleIPs":[
"100.64.0.1",
"fd7a::1"]},"Peer":{"nodekey:1":{"DNSName":"pve2.ts.net.","Tags":["tag:tailmox"]}},"Health":[
"all is well",
""]}`;

/** All that reads a text from outside, with a sample of what it knows. */
export const PARSERS: Readonly<Record<string, readonly [sample: string, read: (text: string) => unknown]>> = {
  plain: ["a\r\n\u001b[2Jb", plain],
  redact: ["tskey-auth-x PVE:root@pam:65A1::x= PVEAPIToken=x PVE::Tools", redact],
  wrap: ["words of a peer\nmore", (text) => wrap(text, "  ", "  ")],
  "tailscale status": [STATUS, parseStatus],
  "tailscale debug prefs": ['{"RouteAll":false,"AutoUpdate":{"Apply":null}}', parsePrefs],
  "tailscale ping": ["pong from pve2 (100.64.0.2) via DERP(fra) in 1m1.20s\n", parsePongs],
  "tailscale serve": [
    '{"TCP":{"443":{"HTTPS":true}},"Services":{"svc:x":{}}}',
    (text) => [readPort443(text, "x.ts.net"), servicesWithWebPage(text, "x.ts.net")],
  ],
  "tailscale up": [
    "backend error: requested tags [tag:x] are invalid or not permitted\nrequires mentioning all\n\ttailscale up --ssh --operator='o p'\n",
    (text) => [readLoginAnswer(1, text), unmentionedFlags(text, [])],
  ],
  "the control server's refusal": ['{"message":"no","data":[{"user":"x","errors":["y"]}]}', formatRefusal],
  policy: [
    '{ // ACLs are maintained by hand\n"acls": [{"action":"accept","src":["tag:x"],"dst":["*:22"]}],\n}',
    (text) => [saysManagedElsewhere(text), readPolicy(parsePolicyText(text), "hosted")],
  ],
  "corosync.conf": [CONF, parseCorosyncConf],
  "corosync.conf, edited": [CONF, (text) => editCorosyncConf(text, { totem: { token: 5000 }, link: {} })],
  "settings of corosync": [CONF, (text) => parseSettingsFile(text, "x")],
  "corosync-cmapctl": ["stats.knet.node2.link0.connected (u8) = 1\n", (text) => knetStats(parseCmap(text))],
  ".members": [
    '{"nodename":"pve1","cluster":{"name":"x","quorate":1},"nodelist":{"pve1":{"id":1,"online":1}}}',
    parseMembers,
  ],
  "pvecm status": [
    "Name:  x\nQuorate:  Yes\nExpected votes:  2\nTotal votes: 2\n0x00000001   1 x\n",
    parseQuorum,
  ],
  "pvecm add": [
    "* error\nwaiting for quorum...OK\nAn error occurred on the cluster node: x\nno error: x\nsuccessfully added node 'pve2' to cluster.\n",
    (text) => readJoinOutput(text, text),
  ],
  pveversion: ["pve-manager/9.1.2/0123456789abcdef (running kernel: 6.14)\n", parsePveVersion],
  "journal of pve-cluster": [
    "resolved node name 'pve1' to '100.64.0.1' for default node IP address\n",
    (text) => parsePublishedAddress(text, "pve1"),
  ],
  "cluster.fw": [
    "[OPTIONS]\nenable: 1\npolicy_in: DROP\n[ALIASES]\nlan 192.168.1.0/24\n[IPSET management]\n192.168.1.0/24\n!10.0.0.1 # x\n",
    (text) => [parseFirewall(text), isFirewallOn(text)],
  ],
  "a guest's configuration": [
    "name: opnsense\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n[snap]\n",
    (text) => allVolumesOf(parseGuestConfig(text)),
  ],
  "storage.cfg and user.cfg": [
    "nfs: nas\n\tserver 10.0.0.5:22, x\nuser:root@pam:1:0:::::\n",
    (text) => [parseSections(text), inStorages(text)],
  ],
  fstab: ["nas:/x /mnt nfs 0 0\n//nas/s /m cifs\n", inFstab],
  "/etc/hosts": [
    `${HOSTS}# BEGIN tailmox\n100.64.0.1 pve1\n# END tailmox\n`,
    (text) => [editHosts(text, [ENTRY]), resolveIn(text, "pve1"), readBlock(text)],
  ],
  "cloud-init": [
    "manage_etc_hosts: true\n127.0.1.1 {{fqdn}} {{ hostname }} $hostname\n",
    (text) => [managesHosts(text), editTemplate(text, [ENTRY])],
  ],
  authorized_keys: [
    'from="100.64.0.1",expiry-time="20260101000000Z" ssh-rsa AAAA tailmox admit-01234567\n',
    (text) => [
      expiredGrants(text, new Date()),
      hasOwnLine(text, "ssh-rsa AAAA"),
      ownersOf(text, "ssh-rsa AAAA"),
    ],
  ],
  known_hosts: ["pve1 ssh-rsa AAAA\n", (text) => parseKnownHost(text, "pve1")],
  "ip -json": [
    '[{"ifname":"vmbr0","addr_info":[{"local":"10.0.0.2","prefixlen":24}],"gateway":"10.0.0.1","dst":"10.0.0.1","lladdr":"BC:24:11:00:00:01"}]',
    (text) => [parseAddresses(text), parseGateways(text), parseNeighbours(text)],
  ],
  ping: [
    "64 bytes from 10.0.0.1: icmp_seq=2 ttl=64 time=21.0 ms\nFrom 10.0.0.1 icmp_seq=1 Filtered\nping: local error: message too long, mtu=1200\n",
    (text) => [parseEchoes(text), parsePingRefusal(text, text), parseOwnMtu(text)],
  ],
  "resolv.conf, who, ss, df, timedatectl": [
    "nameserver 10.0.0.1\nroot pts/0 2026-01-01 10:00 (100.64.0.7)\n0 0 192.0.2.1:22 [::ffff:192.0.2.9%x]:5000\nAvail\n  9000\nNTPSynchronized=yes\n",
    (text) => [
      parseResolvers(text),
      parseWho(text),
      parseSs(text),
      parseFreeBytes(text),
      parseClockSync(text),
    ],
  ],
  "answers of many commands": [
    "mark 1700000000000\nmark conf 0\nx\nmark key late\n",
    (text) => readGathered(text, "mark"),
  ],
  "what a member's monitor tells": [
    '{"nowMs":1,"clockMs":1,"answers":{"conf":{"exitCode":0,"stdout":"x"}},"late":[]}',
    (text) => readReport(text, 1, { aheadMs: 0, accuracyMs: 0 }),
  ],
  "tailmox up on another host": [
    "  1 of 2  ..   log in (usually 2 s)\n      Open this\n      page:\n\n      https://login.example.com/a/1\n",
    (text) => listen({ onProgress: () => undefined, visit: () => undefined })(text),
  ],
  "units, groups and logs of a member": [
    "Id=corosync.service\nActiveState=active\nLoadState=loaded\n\npve_dcdb_v1\n\t100 1 (x)\n1700000000.1 pve1 pmxcfs[1]: [dcdb] notice: starting data sync\nhost: 2 link: 0 is down\n",
    (text) => [parseUnits(text), parseGroup(text), waitingMs(text, 1), countUnrest(text)],
  ],
  replication: [
    '{"100":{"local/pve2":{"fail_count":1,"last_sync":1,"duration":1.5,"error":"x"}}}',
    (text) => [
      failedCopies(text),
      lateCopies(text, "local: 100-0\n\ttarget pve2\n", 1),
      longestPauseMs(text, 0),
      scheduleError(text, 0),
    ],
  ],
  "replication.cfg": [
    "local: 100-0\n\ttarget pve2\n\tschedule mon..fri 8..17/2:0/15\n",
    (text) => lateCopies('{"100":{"local/pve2":{"last_sync":1}}}', text, 1),
  ],
  "tc, and the members' lines": [
    '[{"kind":"htb","handle":"7a11:","root":true}]',
    (text) => [parseShaping(text), parseRouter(text, text), survives(() => parseUplinks(text))],
  ],
  "logs that support packs": [
    'authURL=https://login.example.com/a/1 x\n{"AuthURL": "https://x/a/1"}\n\tkey: x\n',
    clean,
  ],
  "the beacon": [
    '{"tailmox":1,"kind":"echo","nonce":"00"}',
    (text) => [readPacket(text), parseFacts(parseJson(text))],
  ],
};

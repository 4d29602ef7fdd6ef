/** What the exit statuses mean, from 0 upwards. */
export const EXIT_STATUS = [
  "success",
  "a problem in the environment, or doctor found something broken",
  "incorrect usage or input",
  "not confirmed, or interrupted",
  "refused by a check",
  "failed while making changes",
] as const;

/**
 * Every code with its exit status and its meaning, under the topic of the manual that has the background. Status 4
 * promises that nothing was changed.
 */
const BY_TOPIC = {
  scripting: {
    E_USAGE: [2, "The command line has an invalid value, or options that cannot be combined."],
    E_NOT_AGREED: [3, "The plan was declined, or it needed an answer and there was no terminal to ask on."],
    E_RISK: [
      3,
      "The action carries a risk that --yes does not cover. The message names the flag that accepts it.",
    ],
    E_INTERRUPTED: [3, "The run was stopped by Ctrl-C, a signal or a closed terminal."],
    E_RUN_LOCKED: [4, "Another tailmox run is changing this host."],
    E_APPLY_KILLED: [5, "The run that tailmox attach shows was killed before it finished."],
    E_SECRET: [2, "A key, token or webhook address could not be read, or has the wrong form."],
    E_LOG_FILE: [1, "The log file cannot be written."],
  },
  troubleshooting: {
    E_COMMAND_FAILED: [1, "A program that tailmox ran reported an error."],
    E_COMMAND_TIMEOUT: [1, "A program that tailmox ran did not finish in time."],
    E_INTERNAL: [
      1,
      "An unexpected error occurred, possibly a bug. tailmox support collects what a report needs.",
    ],
    E_TOOL_MISSING: [1, "A program that tailmox needs is not installed."],
    E_DISK_FULL: [4, "The disk is full, or has too little space for a configuration backup."],
    E_PVE_DOWN: [
      4,
      "The pve-cluster service is not running or does not respond, so /etc/pve is unavailable.",
    ],
    E_PVE_WRITE: [5, "A file in /etc/pve could not be locked or written, usually because quorum was lost."],
    E_NO_CLUSTER: [4, "The command needs a cluster, and this host is not in one."],
    E_NO_SUCH_NODE: [4, "The cluster has no node with that name."],
    E_MEMBER_UNREACHED: [4, "Another node cannot be reached as root over SSH."],
    E_CLUSTER_NOT_WHOLE: [
      4,
      "The cluster is not ready for this change: a node is offline, quorum is missing, or the QDevice is not voting.",
    ],
    E_COROSYNC_CONF: [4, "corosync.conf is invalid or has a form that tailmox cannot edit safely."],
    E_VERIFY_FAILED: [5, "The steps finished, but the final check did not find the expected result."],
    E_HA_ARMED: [5, "HA could not be disarmed, so corosync was not changed."],
    E_HA_DISARMED: [5, "HA was disarmed for a change, and has not confirmed that it is armed again."],
    E_HA_UNKNOWN: [5, "The state of HA cannot be read, or HA has no master."],
  },
  requirements: {
    E_NOT_ROOT: [4, "The command needs root, or sudo without a password on a remote host."],
    E_NOT_PVE: [4, "This machine is not a Proxmox VE host."],
    E_PVE_VERSION: [4, "This version of Proxmox VE or Debian is not supported."],
    E_NODE_NAME: [4, "The hostname is not a valid node name, or cannot be changed."],
    E_CEPH: [4, "The host uses Ceph, so tailmox does not join it to a cluster or take it out of one."],
    E_COROSYNC_LINKS: [
      4,
      "The cluster has an extra corosync link or another transport that tailmox does not support.",
    ],
    E_CLOUD_INIT: [4, "cloud-init would overwrite this host's entry in /etc/hosts at the next boot."],
  },
  "customized-hosts": {
    E_ROOT_LOGIN: [4, "sshd or root's shell would keep the other nodes from running commands on a host."],
  },
  tailnet: {
    E_AUTH_KEY: [4, "The auth key is missing or cannot be used."],
    E_LOGIN_FAILED: [5, "Logging in to the tailnet failed."],
    E_LOGIN_TIMEOUT: [5, "Nobody completed the login at the link in time."],
    E_NOT_APPROVED: [5, "No tailnet administrator approved this host in time."],
    E_NOT_TAGGED: [4, "The host is in the tailnet, but lacks the required tag."],
    E_TAILNET_UNFIT: [
      4,
      "Tailscale's login or settings on this host are unsuitable for a cluster, or could not be changed.",
    ],
    E_TAILSCALE_INSTALL: [5, "Tailscale could not be downloaded or installed."],
    E_TAILSCALE_DOWN: [5, "tailscaled is not running, does not respond, or has no tailnet address."],
    E_POLICY_SYNTAX: [2, "The tailnet policy file cannot be parsed."],
    E_POLICY_REFUSED: [
      4,
      "The control server rejected the policy, or the policy has a section that tailmox cannot edit.",
    ],
    E_POLICY_EXTERNAL: [4, "The tailnet policy is managed elsewhere, so tailmox does not overwrite it."],
    E_POLICY_OPENS_LAN: [4, "The rules for guests would also open a LAN that a subnet router serves."],
    E_POLICY_RACE: [5, "Someone else kept changing the policy while tailmox tried to write it."],
    E_POLICY_CHANGED: [4, "The policy has changed since tailmox applied its rules, so it is not reverted."],
    E_POLICY_NO_BACKUP: [4, "This machine has no saved policy to restore."],
    E_API_CREDENTIALS: [
      2,
      "The API credentials are missing, malformed, or meant for another control server.",
    ],
    E_API_UNREACHABLE: [1, "The control server's API does not respond."],
    E_API_LOGIN: [4, "The control server rejected the API credentials."],
    E_API_SCOPE: [4, "The API credentials lack a scope that this action needs."],
    E_API_BUSY: [1, "The control server is limiting the rate of requests."],
    E_API_CONFLICT: [4, "The control server reported a conflict with the request."],
    E_API_NOT_FOUND: [
      4,
      "The control server did not find the requested object, or hides it from these credentials.",
    ],
    E_API_ANSWER: [
      1,
      "The control server refused the request, or sent a response that tailmox does not understand.",
    ],
    E_API_PLAIN: [4, "The API credentials would be sent over plain HTTP to a public address."],
    E_DEVICE_NOT_FOUND: [4, "No tagged device has that name, or more than one has."],
    E_DEVICE_KEPT: [4, "The device was not deleted because it is online or belongs to a cluster node."],
  },
  cluster: {
    E_PASSWORD_FILE: [2, "The password file is malformed, or does not say which host a password is for."],
    E_PASSWORD: [4, "A peer rejected the root password."],
    E_NO_SHELL: [4, "tailmox cannot log in as root to a node of the cluster that it should join."],
    E_CREATE_ALONE: [3, "No other tagged host is visible, and creating a new cluster was not confirmed."],
    E_ALREADY_CLUSTERED: [4, "This host is already in a different cluster from the one that --join names."],
    E_SAME_NAME: [4, "Two hosts have the same name or the same tailnet address."],
    E_NAME_TAKEN: [4, "The cluster already has a node with this host's name."],
    E_PEER_NOT_FOUND: [4, "A required host is not visible in the tailnet, or its name is ambiguous."],
    E_PEER_UNKNOWN: [4, "tailmox could not determine whether a peer is in a cluster."],
    E_PEER_UNCONFIRMED: [4, "A peer claims to be in a cluster, and no other node can confirm it."],
    E_PEER_STANDALONE: [4, "The peer that --join names is not in a cluster."],
    E_SEVERAL_CLUSTERS: [4, "The hosts are in different clusters, which cannot be merged."],
    E_NOT_FOUNDER: [4, "Another host was elected to create the cluster, and has not done so yet."],
    E_OTHER_FOUNDER: [4, "The hosts disagree about which of them creates the cluster."],
    E_CLUSTER_CHANGED: [4, "The cluster changed after the plan was made."],
    E_NAMES_FAILED: [5, "This node's name or its address could not be changed in Proxmox."],
    E_CREATE_FAILED: [5, "The cluster could not be created, or did not become quorate."],
    E_DISSOLVE: [5, "This host's single-node cluster could not be dissolved before joining another cluster."],
    E_JOIN_LOCKED: [
      4,
      "Another join or a change of timeouts holds the cluster's join lock, or the lock could not be taken.",
    ],
    E_ADMIT_NO_MEMBER: [4, "tailmox admit was run on a host that is not in a quorate cluster."],
    E_ADMIT_NOBODY: [4, "No host asked to join before the time ran out."],
    E_ADMIT_KEY: [5, "The joining host's temporary SSH key could not be added or removed."],
    E_ADMIT_FAILED: [5, "The authorized host did not complete its join, and its key was removed."],
    E_SEAT_LOGIN: [4, "tailmox up HOST... cannot log in to a host over SSH."],
    E_SEAT_PROGRAM: [
      4,
      "No tailmox binary of the right version and CPU architecture is available to copy to a host.",
    ],
    E_SEAT_LOST: [5, "The SSH connection to a host was lost, so the result of the work there is unknown."],
    E_SEAT_HOSTS: [
      5,
      "tailmox up HOST... failed on at least one host. The output has each host's own error.",
    ],
  },
  "existing-guests": {
    E_GUESTS: [4, "This host's guests or settings conflict with the cluster's, or were not all imported."],
    E_RENUMBER: [5, "A guest could not be given its new VMID."],
    E_QM: [5, "A qm command failed for a VM."],
  },
  "lan-cluster": {
    E_LAN_CLUSTER: [
      4,
      "The cluster runs on a LAN or cannot be moved between the LAN and the tailnet in its present state.",
    ],
    E_LAN_MOVE: [5, "Moving corosync's links between the LAN and the tailnet failed."],
  },
  qdevice: {
    E_VOTE_HOST: [4, "The named host is not suitable as a QDevice host."],
    E_VOTE_PORT: [4, "A node cannot reach the QDevice's TCP port."],
    E_VOTE_ODD: [4, "The cluster has an odd number of nodes, so a QDevice would not help."],
    E_VOTE_THERE: [4, "The cluster already has a QDevice."],
    E_VOTE: [5, "Setting up or removing the QDevice failed."],
  },
  web: {
    E_WEB_REFUSED: [4, "The requested --web mode or Service is not possible on this host or tailnet."],
    E_WEB_FAILED: [5, "Fetching the certificate or serving the web interface failed."],
    E_NO_SUCH_FEATURE: [
      4,
      "The control server or this version of Tailscale does not support Tailscale Services.",
    ],
    E_SERVICE_WAIT: [4, "No node started to serve the Tailscale Service in time."],
  },
  replication: {
    E_COPY_GUEST: [
      4,
      "The guest does not exist, is not on the expected node, is being restored, or needs its template to be replicated first.",
    ],
    E_COPY_STORAGE: [
      4,
      "The guest's disks cannot be replicated, for example because they are not on ZFS storage that both nodes have.",
    ],
    E_COPY_ROOM: [4, "The target pool has too little free space for the replica."],
    E_COPY_IN_THE_WAY: [4, "Existing data, a ZFS hold, or an unfinished job or failover blocks the action."],
    E_NODE_MOVED: [
      4,
      "The node has returned at another location, and gets no data until you confirm that with `tailmox back`.",
    ],
    E_DIRECTORY: [4, "A directory of a guest is missing, or cannot be mirrored or brought back as it is."],
    E_COPY_DISK: [4, "The removable disk for seeding cannot be used."],
    E_COPY_FAILED: [5, "A sync, a ZFS command, or the handover to Proxmox's replication failed."],
  },
  "failover-cases": {
    E_NODE_ALIVE: [
      4,
      "The node that was named as failed shows signs of life, or this node is the one that is unreachable.",
    ],
    E_TAKEOVER: [
      5,
      "The failover cannot continue: corosync is not running, a volume is missing, or the failover record is damaged.",
    ],
    E_PLAN_OUTDATED: [
      5,
      "HA moved a guest after the failover was planned. The failover continues in the background.",
    ],
    E_GUEST_FAILED: [5, "A guest did not start, shut down or migrate as planned."],
  },
  "start-without-quorum": {
    E_GUEST_REFUSED: [4, "This node may not start or stop the guest now."],
  },
  backups: {
    E_RESTORE: [5, "A guest could not be restored from its backup."],
  },
  restore: {
    E_NO_POINT: [4, "No restore point has that name or time, or more than one does."],
  },
  "restore-points": {
    E_RESTORE_POINT: [4, "The restore point cannot be used or deleted in that way at present."],
  },
  failback: {
    E_NOT_KEPT: [4, "No saved unreplicated changes match that ID, or more than one set does."],
  },
  "setup-stages": {
    E_SETUP: [5, "A stage of tailmox setup failed, or its state could not be read."],
  },
  monitoring: {
    E_MONITOR: [5, "The monitor did not start, or its heartbeat could not be sent."],
  },
  latency: {
    E_NOTHING_TO_MEASURE: [4, "There are no other nodes or tagged peers to measure."],
    E_MATRIX: [2, "The latency matrix is invalid, has too few or too many hosts, or lacks the named host."],
    E_MATRIX_HOLES: [4, "The latency matrix has no measurement for a pair of hosts."],
    E_NEEDS_MATRIX: [
      2,
      "The command cannot measure here and needs --matrix, or --matrix was given to tune without --dry-run.",
    ],
    E_DEAD_PAIR: [4, "No packets get through between two hosts, and corosync needs a full mesh."],
    E_SETTINGS: [2, "The value of --settings is not a known name or a usable corosync configuration."],
    E_NO_NODEID: [4, "No suitable corosync node ID is free for a new node."],
    E_TUNE_NO_FIT: [
      4,
      "No corosync timeouts suit these links without blocking writes for too long after a node fails.",
    ],
    E_TUNE_WORSE: [3, "The requested timeouts would turn the cluster's forecast red."],
    E_TUNE_DRIFT: [4, "A node's corosync.conf differs from the cluster's."],
    E_TUNE_UNDERWAY: [4, "Another process is changing corosync.conf."],
    E_TUNE_CHANGED: [
      4,
      "corosync.conf has changed since the plan was made, or since the change that should be reverted.",
    ],
    E_TUNE_NO_RECORD: [4, "There is no usable record of a change of timeouts to revert."],
    E_TUNE_GUARD: [5, "The automatic rollback for new timeouts could not be armed on a node."],
    E_TUNE_WRITE: [5, "The new corosync.conf or its confirmation could not be written."],
    E_TUNE_TAKEN_BACK: [5, "The new timeouts were not confirmed or did not hold, and were rolled back."],
    E_BANDWIDTH_UNKNOWN: [
      4,
      "A link's rate is unknown or its traffic is not shaped, and the command needs that.",
    ],
    E_BANDWIDTH_FILE: [4, "The cluster's file of link rates is damaged."],
    E_BANDWIDTH_PORT: [4, "The TCP connection for the bandwidth measurement could not be opened."],
    E_BANDWIDTH_RING: [5, "The cluster membership changed during the bandwidth measurement."],
    E_BANDWIDTH_QDISC: [4, "Another program already shapes the traffic on tailscale0."],
    E_BANDWIDTH_TAKEN_BACK: [5, "Traffic shaping failed its check, and was rolled back."],
    E_BANDWIDTH_LEFT: [5, "Traffic shaping could not be removed from a node."],
  },
  migrate: {
    E_MOVE: [4, "At least one guest cannot be migrated, or was not migrated. Others may have been."],
  },
  "guest-network": {
    E_NETWORK_REFUSED: [
      4,
      "The guest network cannot be changed as requested, or a guest would lose its network.",
    ],
    E_NETWORK: [5, "Setting up or removing the guest network failed on a node."],
  },
  upgrade: {
    E_UPGRADE_REFUSED: [
      4,
      "Updating is not safe now, because of the cluster's health, the repositories or the free space.",
    ],
    E_UPGRADE: [5, "Updating or rebooting a node failed. Run tailmox upgrade again to resume."],
  },
  remove: {
    E_OWN_NODE: [4, "The named node is this node. Run the command on another node."],
    E_DELNODE: [5, "A node could not be removed from the cluster's configuration."],
    E_LEAVE: [5, "This node could not finish leaving its cluster."],
  },
  uninstall: {
    E_UNDO_MEMBER: [4, "tailmox undo was run on a node that is still in a cluster on the tailnet."],
    E_UNDO_HOSTS: [4, "/etc/hosts cannot be restored, because this host's LAN address is unknown."],
  },
  recovery: {
    E_JOIN_FAILED: [5, "Joining the cluster, or importing this host's guests and settings, failed."],
    E_JOIN_TIMEOUT: [5, "The join did not finish in time, and was stopped."],
    E_GUARD: [
      5,
      "The configuration backup or the automatic rollback of a join could not be prepared or completed.",
    ],
    E_GUARD_ARMED: [4, "An earlier join has not finished, and its automatic rollback is still pending."],
    E_ONCE_CLUSTERED: [4, "This host still has files from an earlier cluster."],
    E_ADDRESS_CHANGED: [4, "This node's tailnet address differs from the one that the cluster expects."],
    E_STATE_FILE: [1, "One of tailmox's state files is damaged, or was written by a newer version."],
    E_NOTHING_TO_RECOVER: [
      4,
      "tailmox recover found neither a lost quorum nor a split brain that it can repair.",
    ],
    E_RUNS_TWICE: [4, "A guest is running on both sides of a split brain."],
    E_RECOVER_REMOVED: [
      4,
      "One side of a split brain has removed a node of the other side from the cluster.",
    ],
    E_RECOVER: [5, "Restoring quorum or repairing a split brain failed."],
  },
  ports: {
    E_PEER_UNREACHABLE: [4, "A peer does not respond to pings, or a required TCP port is blocked."],
    E_UDP_FILTERED: [4, "Corosync's UDP ports are blocked between two hosts."],
    E_UDP_UNPROVEN: [4, "Corosync's UDP ports could not be tested, because nothing on the peer can reply."],
    E_MTU: [4, "Packets of the size that corosync sends do not get through."],
    E_PORT_TAKEN: [5, "Another program uses a UDP port that corosync needs."],
    E_FIREWALL_LOCKOUT: [4, "After the change, the Proxmox firewall would block your access to this host."],
  },
  testbed: {
    E_TESTBED_NONE: [4, "This host has no testbed, or the testbed has too few VMs."],
    E_TESTBED_NODE: [4, "The named VM is not part of the testbed."],
    E_TESTBED_NAME: [2, "A name given for the testbed is not valid."],
    E_TESTBED_VMID: [4, "A VMID that the testbed needs is in use."],
    E_TESTBED_TEMPLATE: [4, "The template or disk image does not exist, or is not a template."],
    E_TESTBED_KEY: [4, "Root on this host has no SSH key for the test VMs."],
    E_TESTBED_NESTED: [4, "Nested virtualization is not available on this host."],
    E_TESTBED_ROOM: [4, "The host has too little storage or memory for the test VMs."],
    E_TESTBED_BRIDGE: [4, "The template has no network device, or its bridge does not exist on this host."],
    E_TESTBED_STORAGE: [4, "The storage is not suitable for a testbed."],
    E_TESTBED_LOCKED: [4, "A test VM is locked or busy, and cannot be changed now."],
    E_TESTBED_SNAPSHOT: [
      4,
      "A test VM's snapshot is missing or unfinished, or another snapshot is in the way.",
    ],
    E_TESTBED_SILENT: [5, "A test VM does not respond through the guest agent or SSH."],
    E_TESTBED_IDENTITY: [5, "The test VMs could not be made into separate Proxmox hosts."],
    E_TESTBED_STRANGER: [4, "A tailnet device has the testbed's tag, but is not part of this testbed."],
    E_TESTBED_TRY: [5, "A step of tailmox testbed try failed."],
    E_TESTBED_SOURCE: [4, "tailmox is running from source, so there is no binary to copy into the test VMs."],
  },
} as const;

/** The codes of the lab are seen only in the repository, so the manual does not explain them. */
const LAB_CODES = {
  E_LAB_NO_GO: 1,
  E_LAB_GO_DOWNLOAD: 1,
  E_LAB_GO_BUILD: 1,
  E_LAB_TAILNET: 1,
  E_LAB_NO_TAILNET: 4,
  E_LAB_SCENARIO: 2,
  E_LAB_SETUP: 1,
  E_LAB_EXISTS: 4,
  E_LAB_ABSENT: 4,
  E_LAB_RELAY: 1,
  E_LAB_NOT_ROOT: 4,
  E_LAB_NO_NAMESPACES: 4,
  E_LAB_NO_FUSE: 4,
  E_LAB_NO_TUN: 4,
  E_LAB_NO_LOOP: 4,
  E_LAB_NO_CGROUP: 4,
  E_LAB_NO_MEMORY: 4,
  E_LAB_NO_SPACE: 4,
  E_LAB_BUSY: 1,
  E_LAB_IMAGE: 1,
  E_LAB_BOOT: 1,
  E_LAB_SHUTDOWN: 1,
  E_LAB_HOST_OFF: 4,
  E_LAB_SNAPSHOT: 4,
};

type CodesOf<Topic> = Topic extends unknown ? keyof Topic : never;
export type ErrorCode = CodesOf<(typeof BY_TOPIC)[keyof typeof BY_TOPIC] | typeof LAB_CODES>;

export const EXPLAINED_ERRORS = Object.entries(BY_TOPIC).flatMap(([topic, codes]) =>
  Object.entries<readonly [number, string]>(codes).map(([code, [exitCode, meaning]]) => ({
    code,
    topic,
    meaning,
    exitCode,
  })),
);

/** The exit status of each code. The cast is safe, because the type was built from the same two tables. */
export const ERROR_CODES = {
  ...Object.fromEntries(EXPLAINED_ERRORS.map(({ code, exitCode }) => [code, exitCode])),
  ...LAB_CODES,
} as Readonly<Record<ErrorCode, number>>;

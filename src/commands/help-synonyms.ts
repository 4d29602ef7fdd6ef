/**
 * For each topic, other words that an administrator might look it up by. Case, spaces and hyphens do not matter. The name
 * of a command does not belong here: it shows that command's options.
 */
export const SYNONYMS: Readonly<Record<string, string>> = {
  "how-it-works":
    "overview, introduction, architecture, concepts, stretch cluster, corosync, quorum, votes, is this for me, cost, price, licence, license, subscription",
  requirements:
    "requirement, prerequisites, limitations, limits, supported, versions, tested, ceph, wan, storage, lxc, container, containers, vlan, nodes",
  install: "installation, download, package, deb, workstation",
  "quick-start": "quickstart, start, getting started, tutorial",
  tailnet:
    "tailscale, headscale, acl, acls, grants, tag, auth key, oauth, credentials, api token, control server, coordination server, subnet router, exit node",
  cluster: "create, join, add, add node, ansible",
  "existing-guests": "existing, import, renumber, vmid",
  "lan-cluster": "lan",
  "customized-hosts": "sshd, hardening, tfa, totp, zsh, fish, puppet",
  "start-without-quorum": "without quorum, onboot, start at boot, autostart, router guest, opnsense, pfsense",
  unattended: "automatic, background, events",
  sites: "site, multi site, location, failure domain, rename site, lan fallback",
  "primary-site": "primary, second vote, deciding vote",
  qdevice: "witness, tiebreaker, tie breaker, two nodes, third vote, qnetd, arbiter, raspberry, raspberry pi",
  web: "gui, ui, web interface, certificate, certificates, https, tls, ssl",
  protection: "test failover, rehearse, rehearsal, drill",
  replication: "replica, replicas, rpo, recovery point, offsite, sync, initial sync, seed, seeding, schedule",
  zfs: "pvesr",
  everyday: "daily life, bind mount, bind mounts, usb, terraform",
  backups: "backup, pbs, proxmox backup server, vzdump, live restore",
  space: "free space, disk space, pool full, full pool, room, unusual change",
  "lvm-thin": "lvm, local-lvm, thin pool, thin snapshot",
  "guest-network":
    "guest address, guest ip, keep ip, dhcp, bridge, isolated bridge, subnet route, routes, vxlan, sdn, stretched lan, home lan",
  failover:
    "outage, node down, site down, a site is down, disaster, disaster recovery, dr, rto, recovery time",
  failback: "unreplicated, unreplicated changes, unreplicated data, undo failover",
  restore:
    "restore point, snapshot, snapshots, rollback, retention, undelete, deleted guest, i broke or deleted a guest, ransomware, point in time",
  failures:
    "failure, fencing, fence, ha, high availability, watchdog, power, power failure, power cut, power outage, internet outage",
  monitoring:
    "alert, alerts, dashboard, mail, email, webhook, heartbeat, prometheus, grafana, metrics, notifications",
  latency: "rtt, packet loss, timeout, timeouts, timers, token, tuning, shaping, traffic shaping, qos",
  migrate: "migration, live migration",
  upgrade: "update, updates, reboot, shutdown, maintenance, kernel, major upgrade, pve8to9, dist upgrade",
  remove: "replace, replace node, remove node, decommission, delnode, reinstall, rename, rename node",
  uninstall: "purge, leave and uninstall",
  "stolen-node": "stolen, theft",
  troubleshooting: "troubleshoot, problem, problems, debug, log, logs",
  recovery: "split brain, no quorum, lost quorum, read only",
  commands: "options, flags, reference, usage, accept risk, risks",
  ports:
    "port, firewall, nat, port forwarding, mtu, derp, relay, udp, cgnat, ip, ip address, public ip, dynamic ip, dyndns, relocate, lockout, locked out",
  "host-changes": "changes, files, units, systemd",
  scripting:
    "json, script, scripts, automation, environment, environment variables, exit code, exit codes, exit status",
  errors: "error, error code, error codes",
  security: "secrets, vulnerability, encryption, privacy, telemetry",
  glossary: "terms, terminology",
};

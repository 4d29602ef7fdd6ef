/** What a lived-in host is called, and which guest numbers it uses. */
export interface Owner {
  readonly node: string;
  /** Two VMs have this number and the next, a container the one after. */
  readonly first?: number;
}

/**
 * The /etc/pve of a standalone host that has one entry of every kind, in the formats that Proxmox itself writes
 * (docs/dev/facts/proxmox.md#joining-with-guests): path below /etc/pve -> text. Among them are things that must not get
 * into a cluster as they are: a right on `/`, a token of root@pam, a backup job for all guests.
 */
export function ownConfig({ node, first = 100 }: Owner): Record<string, string> {
  const [web, database, container] = [first, first + 1, first + 2];
  return {
    [`nodes/${node}/qemu-server/${web}.conf`]: `#Shop, asks ${database} for its data
boot: order=scsi0
cores: 2
cpu: custom-lab-cpu
hostpci0: mapping=gpu
memory: 512
meta: creation-qemu=10.1.2,ctime=1760000000
name: web
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1
scsi0: disks:${web}/vm-${web}-disk-0.qcow2,size=4G
scsi1: nas:${web}/vm-${web}-disk-0.qcow2,backup=0,size=8G
smbios1: uuid=6e0b4ab5-9c5e-4c0e-9d0b-3f3c1f1b7a01
vmgenid: 0d6c2b0e-93bb-4cd2-8d1b-6f6d1c0f2b01
`,
    [`nodes/${node}/qemu-server/${database}.conf`]: `boot: order=scsi0
ide2: local:iso/debian-13.iso,media=cdrom,size=700M
memory: 512
meta: creation-qemu=10.1.2,ctime=1760000001
name: database
onboot: 1
parent: before-update
scsi0: disks:${database}/vm-${database}-disk-0.qcow2,size=4G
smbios1: uuid=6e0b4ab5-9c5e-4c0e-9d0b-3f3c1f1b7a02
vmgenid: 0d6c2b0e-93bb-4cd2-8d1b-6f6d1c0f2b02

[before-update]
#Version 17
boot: order=scsi0
memory: 512
meta: creation-qemu=10.1.2,ctime=1760000001
name: database
onboot: 1
scsi0: disks:${database}/vm-${database}-disk-0.qcow2,size=4G
smbios1: uuid=6e0b4ab5-9c5e-4c0e-9d0b-3f3c1f1b7a02
snaptime: 1760000500
vmgenid: 0d6c2b0e-93bb-4cd2-8d1b-6f6d1c0f2b03
vmstate: disks:${database}/vm-${database}-state-before-update.raw
`,
    [`nodes/${node}/lxc/${container}.conf`]: `arch: amd64
cores: 1
features: nesting=1
hostname: files
memory: 512
mp0: nas:${container}/vm-${container}-disk-0.raw,mp=/srv/files,backup=1,size=8G
net0: name=eth0,bridge=vmbr0,firewall=1,hwaddr=BC:24:11:00:00:03,ip=dhcp,type=veth
ostype: debian
rootfs: disks:${container}/vm-${container}-disk-0.raw,size=4G
swap: 512
unprivileged: 1
`,
    [`nodes/${node}/config`]: `#In the cupboard, second shelf
acme: domains=${node}.example.org
startall-onboot-delay: 5
`,
    [`nodes/${node}/host.fw`]: `[OPTIONS]

log_level_in: info

[RULES]

IN ACCEPT -source +dc/office -p tcp -dport 9100 -log nolog # Metrics
`,
    "firewall/cluster.fw": `[OPTIONS]

policy_in: DROP
enable: 1

[ALIASES]

printer 192.0.2.30 # Second floor

[IPSET management]

100.64.0.0/10
192.168.0.0/16

[IPSET office] # Where people sit

192.0.2.0/24
!192.0.2.66

[RULES]

IN SSH(ACCEPT) -source +dc/office -log nolog
IN ACCEPT -p udp -dport 5405:5412 -log nolog
IN ACCEPT -i tailscale0 -log nolog

[group web] # For the shop

IN HTTPS(ACCEPT) -log nolog
IN HTTP(ACCEPT) -source +dc/office -log nolog

`,
    [`firewall/${web}.fw`]: `[OPTIONS]

enable: 1

[IPSET ipfilter-net0]

192.0.2.100

[RULES]

GROUP web
OUT ACCEPT -dest dc/printer -p tcp -dport 631 -log nolog
IN SSH(ACCEPT) -source +dc/office -log nolog

`,
    [`firewall/${container}.fw`]: `[OPTIONS]

enable: 1

[RULES]

|GROUP web -i net0 # Off for now
IN SMB(ACCEPT) -source +dc/office -log nolog

`,
    "storage.cfg": `dir: local
	path /var/lib/vz
	content iso,vztmpl,backup

dir: disks
	path /srv/disks
	content images,rootdir

nfs: nas
	export /volume1/proxmox
	path /mnt/pve/nas
	server 192.0.2.9
	content images,rootdir,backup
	options vers=4.2
	prune-backups keep-last=3

pbs: vault
	datastore main
	server 192.0.2.7
	content backup
	fingerprint ${"ab:".repeat(31)}cd
	prune-backups keep-all=1
	username ${node}@pbs

`,
    "priv/storage/vault.pw": "the-vaults-password\n",
    "priv/storage/vault.enc": `{"kdf":null,"created":"2026-01-01T00:00:00Z","modified":"2026-01-01T00:00:00Z","data":"${"A".repeat(43)}=","fingerprint":"${"0f:".repeat(31)}0f"}
`,
    "jobs.cfg": `vzdump: backup-5ab0c1de-10f2
	schedule 02:30
	all 1
	compress zstd
	enabled 1
	mode snapshot
	notes-template {{guestname}}
	storage vault

vzdump: backup-77e01b2c-a9d4
	schedule sat 04:00
	enabled 1
	mode stop
	pool shop
	prune-backups keep-last=2
	storage nas

`,
    "user.cfg": `user:anna@pve:1:0:Anna:Berg:anna@example.org:::
token:anna@pve!deploy:0:1:from the build server:
user:root@pam:1:0:::admin@example.org:::
token:root@pam!metrics:0:0::

group:developers:anna@pve:Shop%3A developers:

pool:shop:All of the shop:${web},${database}:disks:

role:Starter:VM.Audit,VM.PowerMgmt:

acl:1:/:anna@pve:PVEAuditor:
acl:1:/pool/shop:@developers:Starter:
acl:1:/storage/nas:anna@pve:PVEDatastoreUser:
acl:1:/vms/${web}:anna@pve,anna@pve!deploy:PVEVMUser:
`,
    "priv/shadow.cfg": `anna:$5$lMQ1kT0pP9aXz7Yb$${"x".repeat(43)}:\n`,
    "priv/token.cfg": `anna@pve!deploy 3f1c6a52-0b5d-4a77-9a43-5d1f0c9e7b11
root@pam!metrics 90b7d0f4-6a1e-4f0a-8f57-2c8e4d3a6b22
`,
    "domains.cfg": `pam: pam
	comment Linux PAM standard authentication

pve: pve
	comment Proxmox VE authentication server

ldap: office
	base_dn dc=example,dc=org
	server1 192.0.2.5
	user_attr uid
	default 0
	mode ldap

`,
    "mapping/pci.cfg": `gpu
	description For the shop's pictures
	map id=10de:2230,iommugroup=14,node=${node},path=0000:01:00.0,subsystem-id=10de:14d9

`,
    "mapping/usb.cfg": `scanner
	map id=04a9:220e,node=${node}

`,
    "mapping/directory.cfg": `pictures
	map node=${node},path=/srv/pictures

`,
    "sdn/zones.cfg": `simple: shop
	ipam pve

`,
    "sdn/vnets.cfg": `vnet: shopnet
	zone shop
	alias Shop and database

`,
    "sdn/subnets.cfg": `subnet: shop-10.10.0.0-24
	vnet shopnet
	gateway 10.10.0.1
	snat 1

`,
    "virtual-guest/cpu-models.conf": `cpu-model: lab-cpu
	flags +aes;-pcid
	reported-model EPYC

`,
    "priv/acme/default": `{
   "account" : {
      "contact" : [
         "mailto:admin@example.org"
      ],
      "status" : "valid"
   },
   "directory" : "https://acme-v02.api.letsencrypt.org/directory",
   "key" : "the account's private key, as PEM",
   "location" : "https://acme-v02.api.letsencrypt.org/acme/acct/1",
   "tos" : "https://letsencrypt.org/documents/LE-SA-v1.5-February-24-2025.pdf"
}
`,
    "priv/acme/plugins.cfg": `dns: registrar
	api cf
	data Q0ZfVG9rZW49c2VjcmV0

`,
    "datacenter.cfg": `console: html5
email_from: ${node}@example.org
keyboard: de
migration: type=secure,network=192.168.0.0/16
`,
    "status.cfg": `influxdb: metrics
	port 8089
	server 192.0.2.40

`,
    "notifications.cfg": `smtp: office
	from-address ${node}@example.org
	mailto admin@example.org
	mode starttls
	server mail.example.org
	username ${node}

matcher: default-matcher
	mode all
	target office

`,
    "priv/notifications.cfg": `smtp: office
	password the-mail-password

`,
  };
}

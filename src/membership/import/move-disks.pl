# Renames a guest's disks with Proxmox's own modules, while holding its locks for both VMIDs. If a disk cannot be
# renamed, all disks get their old names back. It keeps running if tailmox is killed.
# Arguments: qm or pct, the old VMID, the new VMID, then the old and the new volume ID of each disk.
# Input, separated by NUL: the configuration as it was read, marked, unmarked and renumbered, then the placeholder
# configuration that reserves the new VMID. The first three are empty for a guest that has lost its VMID to another
# guest in a split brain. The files of the old VMID are then left alone.
use strict;
use PVE::LXC;
use PVE::LXC::Config;
use PVE::QemuConfig;
use PVE::QemuServer;
use PVE::Storage;
use PVE::Tools;
my ($tool, $from, $to, @volids) = @ARGV;
my ($read, $marked, $free, $renumbered, $reserved) = split /\0/, do { local $/; <STDIN> };
my ($class, $folder, $is_running) = $tool eq 'pct'
  ? ('PVE::LXC::Config', '/etc/pve/lxc', \&PVE::LXC::check_running)
  : ('PVE::QemuConfig', '/etc/pve/qemu-server', \&PVE::QemuServer::check_running);
my ($old_file, $new_file) = map { "$folder/$_.conf" } $from, $to;
my @disks = map { [@volids[2 * $_, 2 * $_ + 1]] } 0 .. @volids / 2 - 1;
my $storages = PVE::Storage::config();
$SIG{PIPE} = 'IGNORE';

sub name_of { return $_[0] =~ s!.*[/:]!!r }
sub storage_of { return $storages->{ids}{ $_[0] =~ s/:.*//r } // {} }

# A subvolume without a quota has the size 0.
sub exists_now {
  local $SIG{__WARN__} = sub { };
  return defined scalar eval { PVE::Storage::volume_size_info($storages, $_[0]) };
}

# On LVM-thin, each snapshot is a logical volume that is named after the disk.
sub thin_snapshots {
  my ($storage, $prefix) = (storage_of($_[0]), 'snap_' . name_of($_[0]) . '_');
  return () if $storage->{type} ne 'lvmthin';
  my $volumes = PVE::Storage::LVMPlugin::lvm_list_volumes($storage->{vgname})->{ $storage->{vgname} };
  return map { /^\Q$prefix\E(.+)/ } sort keys %$volumes;
}

# Proxmox makes a template's files immutable where the file system allows it, which also prevents renaming them.
sub set_immutable {
  my ($volid, $sign) = @_;
  return if storage_of($volid)->{type} ne 'dir' || name_of($volid) !~ /^base-/;
  PVE::Tools::run_command(['chattr', "${sign}i", scalar PVE::Storage::path($storages, $volid)], noerr => 1, quiet => 1);
}

# Proxmox expects a subvolume at a path that ends with its name. A mount point that is not inherited keeps the old one.
sub move_mount_point {
  my ($old, $new) = map { name_of($_) } @_;
  my $storage = storage_of($_[1]);
  return if $storage->{type} ne 'zfspool' || $new !~ /^(?:sub|base)vol-/;
  my ($dataset, $path) = ("$storage->{pool}/$new", '');
  PVE::Tools::run_command(['zfs', 'get', '-Ho', 'value', 'mountpoint', $dataset], outfunc => sub { $path = shift });
  PVE::Tools::run_command(['zfs', 'set', "mountpoint=$path", $dataset]) if $path =~ s!/\Q$old\E$!/$new!;
}

# It does only what is left, so it also completes a rename that was interrupted, in either direction.
sub rename_disk {
  my ($old, $number, $new) = @_;
  if (!exists_now($new)) {
    set_immutable($old, '-');
    # Proxmox does not repeat a rename if the dataset is busy for a moment (docs/dev/facts/zfs.md#busy-datasets).
    for (my $left = 10; !eval { PVE::Storage::rename_volume($storages, $old, $number, name_of($new)); 1 }; $left--) {
      die $@ if !$left || $@ !~ /dataset is busy/;
      sleep 1;
    }
    die "$old was renamed, but $new does not exist\n" if !exists_now($new);
  }
  set_immutable($new, '+');
  move_mount_point($old, $new);
  for my $snapshot (thin_snapshots($old)) {
    my @names = map { 'snap_' . name_of($_) . "_$snapshot" } $old, $new;
    PVE::Tools::run_command(['lvrename', storage_of($old)->{vgname}, @names], outfunc => sub { });
  }
}

sub sync_all { system('sync') == 0 or die "sync failed\n" }

sub move {
  die "its configuration was changed in the meantime\n" if $read ne "" && PVE::Tools::file_get_contents($old_file) ne $read;
  # With the second argument, Proxmox does not insist on a configuration.
  die "it is running\n" if $is_running->($from, 1);
  my $again = -e $new_file;
  die "VMID $to is already in use\n" if $again && PVE::Tools::file_get_contents($new_file) ne $reserved;
  for my $disk (@disks) {
    my ($old, $new) = @$disk;
    my ($is_old, $is_new) = (exists_now($old), exists_now($new));
    die "the disk $new already exists\n" if $is_new && ($is_old || !$again);
    die "a snapshot of a disk $new already exists\n" if !$again && thin_snapshots($new);
    die "its disk $old cannot be found\n" if !$is_old && !$is_new;
  }
  eval {
    PVE::Tools::file_set_contents($old_file, $marked) if $read ne "";
    PVE::Tools::file_set_contents($new_file, $reserved);
    sync_all();
    rename_disk($_->[0], $to, $_->[1]) for @disks;
  };
  if (my $why = $@) {
    # A rename that has timed out may still have happened. The guest stays locked unless every disk is seen again.
    eval { rename_disk($_->[1], $from, $_->[0]) for reverse @disks; 1 } or die $why =~ s/\n*$/; and then: $@/r;
    sync_all();
    unlink $new_file or -e $new_file and die "$new_file: $!\n";
    PVE::Tools::file_set_contents($old_file, $free) if $read ne "";
    die $why;
  }
  sync_all();
  my ($old_rules, $new_rules) = map { "/etc/pve/firewall/$_.fw" } $from, $to;
  $read eq "" or !-e $old_rules or rename $old_rules, $new_rules or die "$old_rules: $!\n";
  if ($tool eq 'pct') {
    # Each start generates these again. Like pct destroy, this leaves other files there, such as the user's hooks.
    rmdir "/var/lib/lxc/$from/rootfs";
    unlink "/var/lib/lxc/$from/config";
    rmdir "/var/lib/lxc/$from";
  }
  PVE::Tools::file_set_contents($new_file, $renumbered);
}

$class->lock_config($from, sub { $class->lock_config($to, \&move) });

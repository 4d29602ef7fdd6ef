# Renames a VM's disks with Proxmox's own modules, while holding its locks for both VMIDs. If a disk cannot be renamed,
# the disks before it get their old names back. It keeps running if tailmox is killed.
# Arguments: the old VMID, the new VMID, then the old and the new volume ID of each disk.
# Input, separated by NUL: the configuration as it was read, marked, unmarked and renumbered, then the placeholder
# configuration that reserves the new VMID.
use strict;
use PVE::QemuConfig;
use PVE::QemuServer;
use PVE::Storage;
use PVE::Tools;
my ($from, $to, @disks) = @ARGV;
my ($read, $marked, $free, $renumbered, $reserved) = split /\0/, do { local $/; <STDIN> };
my ($old_file, $new_file) = map { "/etc/pve/qemu-server/$_.conf" } $from, $to;
my $storages = PVE::Storage::config();
$SIG{PIPE} = 'IGNORE';

sub exists_now {
  local $SIG{__WARN__} = sub { };
  my $size = eval { PVE::Storage::volume_size_info($storages, $_[0]) };
  return $size;
}

sub rename_disk {
  my ($old, $number, $new) = @_;
  my ($name) = $new =~ m!([^/:]+)$!;
  PVE::Storage::rename_volume($storages, $old, $number, $name);
  die "$old was renamed, but $new does not exist\n" if !exists_now($new);
}

sub sync_all { system('sync') == 0 or die "sync failed\n" }

sub move {
  die "its configuration was changed in the meantime\n" if PVE::Tools::file_get_contents($old_file) ne $read;
  die "it is running\n" if PVE::QemuServer::check_running($from);
  my $again = -e $new_file;
  die "VMID $to is already in use\n" if $again && PVE::Tools::file_get_contents($new_file) ne $reserved;
  my (@left, @done);
  while (my ($old, $new) = splice(@disks, 0, 2)) {
    my ($is_old, $is_new) = (exists_now($old), exists_now($new));
    die "the disk $new already exists\n" if $is_new && ($is_old || !$again);
    die "its disk $old cannot be found\n" if !$is_old && !$is_new;
    die "Proxmox cannot rename its disk $old\n"
      if $is_old && !PVE::Storage::volume_has_feature($storages, 'rename', $old);
    push @{$is_old ? \@left : \@done}, [$old, $new];
  }
  eval {
    PVE::Tools::file_set_contents($old_file, $marked);
    PVE::Tools::file_set_contents($new_file, $reserved);
    sync_all();
    for my $disk (@left) {
      rename_disk($disk->[0], $to, $disk->[1]);
      push @done, $disk;
    }
  };
  if (my $why = $@) {
    rename_disk($_->[1], $from, $_->[0]) for reverse @done;
    sync_all();
    unlink $new_file or -e $new_file and die "$new_file: $!\n";
    PVE::Tools::file_set_contents($old_file, $free);
    die $why;
  }
  sync_all();
  rename "/etc/pve/firewall/$from.fw", "/etc/pve/firewall/$to.fw";
  PVE::Tools::file_set_contents($new_file, $renumbered);
}

PVE::QemuConfig->lock_config($from, sub { PVE::QemuConfig->lock_config($to, \&move) });

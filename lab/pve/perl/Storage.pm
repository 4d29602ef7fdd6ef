package PVE::Storage;

# What tailmox uses of libpve-storage-perl (docs/dev/facts/proxmox.md#another-number), as doors to the mock's volumes.
use strict;
use warnings;

sub config { return {} }

sub volume_size_info {
  my ($config, $volid) = @_;
  return ask('size', $volid);
}

sub rename_volume {
  my ($config, $volid, $vmid, $name) = @_;
  return ask('rename', $volid, $vmid, $name);
}

# Its answer, undef for an empty one; dies with its words.
sub ask {
  open(my $answer, '-|', 'sh', '-c', 'exec /usr/lib/lab-pve/lab-pve-volume "$@" 2>&1', 'sh', @_) or die "$!\n";
  local $/;
  chomp(my $text = scalar(<$answer>) // '');
  close($answer) or die "$text\n";
  return $text eq '' ? undef : $text;
}

1;

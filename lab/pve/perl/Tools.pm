package PVE::Tools;

# What tailmox uses of libpve-common-perl (docs/dev/facts/proxmox.md#another-number).
use strict;
use warnings;
use Fcntl ':flock';

sub file_get_contents {
  my ($name) = @_;
  open(my $file, '<', $name) or die "can't open '$name' - $!\n";
  local $/;
  return scalar(<$file>) // '';
}

sub file_set_contents {
  my ($name, $text) = @_;
  my $new = "$name.tmp.$$";
  eval {
    open(my $file, '>', $new) or die "unable to open file '$new' - $!\n";
    print $file $text or die "unable to write '$new' - $!\n";
    close($file) or die "closing file '$new' failed - $!\n";
    rename($new, $name) or die "unable to rename '$new' - $!\n";
  };
  return if !$@;
  my $why = $@;
  unlink($new);
  die $why;
}

# As the real one it does not die by itself: the reason is in $@.
sub lock_file {
  my ($name, $timeout, $code) = @_;
  my $result = eval {
    open(my $file, '>>', $name) or die "can't open lock file '$name' - $!\n";
    my $end = time() + $timeout;
    until (flock($file, LOCK_EX | LOCK_NB)) {
      die "can't lock file '$name' - got timeout\n" if time() >= $end;
      select(undef, undef, undef, 0.1);
    }
    $code->();
  };
  return $result;
}

1;

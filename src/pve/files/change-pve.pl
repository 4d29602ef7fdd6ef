# Changes files below /etc/pve by compare-and-swap, under the locks that Proxmox's own tools take (see write.ts).
# Arguments: the root directory, and "1" to continue after a group with a failure.
# Input: a line with the number of bytes that follow, because sshd also ends the input when the sender loses power. Then
# one line "PATH LOCK OLD NEW" for each file, with an empty line between groups. A text is "x" and hexadecimal digits.
# "-" stands for no file or no lock. A fifth field is the path, as a text, from which the file is moved to PATH.
# Output: one line "PATH: REASON" for each failure.
use strict;
use Errno;
use Fcntl;
my ($root, $continues) = @ARGV;
my $size = int <STDIN>;
(read(STDIN, my $lines, $size) // -1) == $size or die "the input was incomplete\n";
my @groups = map { [map { [split / /] } split /\n/] } split /\n\n/, $lines;
my $held;

sub text {
  open(my $file, "<", $_[0]) or return $!{ENOENT} || $!{ENOTDIR} ? undef : die "$!\n";
  local $/;
  return <$file> // "";
}

sub same { my ($one, $other) = @_; defined $one ? defined $other && $one eq $other : !defined $other }

sub fill {
  my ($file, $text) = @_;
  # A short write sets no error. Writing the rest does.
  for (my $done = 0; $done < length $text;) { $done += syswrite($file, $text, length($text) - $done, $done) || die "$!\n" }
  close $file or die "$!\n";
}

sub acquire {
  mkdir "$root/$_" for "priv", "priv/lock";
  my $lock = "$root/priv/lock/$_[0]";
  for (my $left = 15; !mkdir $lock; $left--) {
    die "$!\n" unless $!{EEXIST};
    die "LOCKED\n" unless $left;
    # This asks pmxcfs to remove the lock if its holder has been silent for 120 s.
    utime 0, 0, $lock;
    sleep 1;
  }
  $held = $lock;
}

sub release { rmdir $held if defined $held; undef $held }

# This rename returns only after corosync has been reloaded, a second later. If the new settings cost the quorum, the
# lock could no longer be removed by then. It is therefore released as soon as pmxcfs has made its local copy.
sub publish {
  my ($new, $text) = @_;
  my $child = fork // die "$!\n";
  if (!$child) {
    $SIG{ALRM} = "DEFAULT";
    alarm 40;
    exit(rename($new, "$root/corosync.conf") ? 0 : $! + 0);
  }
  my $copy = $root =~ s{[^/]+$}{corosync/corosync.conf}r;
  for (1 .. 200) { last if eval { same(text($copy), $text) }; select undef, undef, undef, 0.05 }
  release();
  waitpid $child, 0;
  die $? & 127 ? "no response within 40 s\n" : ($! = $? >> 8) . "\n" if $?;
}

sub change {
  my ($path, $was, $is, $from) = @_;
  my $now = text("$root/" . ($from // $path));
  return if same($now, $is);
  # An earlier run was interrupted after it had created the file, and before it had filled it.
  $now = undef if !defined $was && defined $now && $now eq "" && unlink "$root/$path";
  die "CHANGED\n" unless same($now, $was);
  if (!defined $is) {
    unlink "$root/$path" or die "$!\n";
    # A node needs its empty directories. Those of a host that never became a node are removed.
    return if $path =~ m{^(nodes/[^/]+)/} && -e "$root/$1/pve-ssl.pem";
    while ($path =~ s{/[^/]+$}{} && $path =~ m{^nodes/.}) { rmdir "$root/$path" or last }
    return;
  }
  if (!defined $was) {
    my $directory = $root;
    mkdir($directory .= "/$_") for $path =~ m{([^/]+)/}g;
  }
  if (!defined $was && !defined $held) {
    # Without a lock, only this excludes another creator. It is also how pmxcfs refuses a VMID that is taken.
    sysopen(my $file, "$root/$path", O_WRONLY | O_CREAT | O_EXCL) or die "$!\n";
    return fill($file, $is);
  }
  # Other nodes would see a partly written file if it were written in place.
  my $new = "$root/$path.tmp.$$";
  open(my $file, ">", $new) or die "$!\n";
  eval {
    fill($file, $is);
    # pmxcfs refuses a second configuration with the same VMID, so the old one has to arrive before it is replaced.
    if (defined $from) { rename "$root/$from", "$root/$path" or die "$!\n" }
    if ($path eq "corosync.conf") { publish($new, $is) } else { rename $new, "$root/$path" or die "$!\n" }
    1;
  } or do { my $why = $@; unlink $new; die $why };
}

# Eight files are changed at a time, because each costs several round trips between the nodes.
my $failed = 0;
for my $group (@groups) {
  my $running = 0;
  my $reap = sub { wait; $running--; $failed++ if $? };
  for (@$group) {
    my ($path, $lock, @texts) = @$_;
    $path =~ s/%([0-9A-F]{2})/chr hex $1/ge;
    $reap->() if $running == 8;
    $running++;
    next if fork;
    # Without quorum a change hangs. It must not take effect later, when nobody expects it.
    $SIG{ALRM} = sub { syswrite STDOUT, "$path: no response within 60 s\n"; exit 1 };
    alarm 60;
    my $done = eval {
      acquire($lock) if $lock ne "-";
      change($path, map { $_ eq "-" ? undef : pack "H*", substr $_, 1 } @texts);
      1;
    };
    my $why = $@;
    release();
    exit 0 if $done;
    syswrite STDOUT, "$path: $why";
    exit 1;
  }
  $reap->() while $running;
  last if $failed && !$continues;
}
exit($failed ? 1 : 0);

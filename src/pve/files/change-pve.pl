use strict;
use Errno;
use Fcntl;
my ($root, $goes_on) = @ARGV;
my $size = int <STDIN>;
(read(STDIN, my $lines, $size) // -1) == $size or die "the input was incomplete\n";
my @groups = map { [map { [split / /] } split /\n/] } split /\n\n/, $lines;

sub text {
  open(my $file, "<", "$root/$_[0]") or return undef;
  local $/;
  return <$file> // "";
}

sub same { my ($one, $other) = @_; defined $one ? defined $other && $one eq $other : !defined $other }

sub fill {
  my ($file, $text) = @_;
  (syswrite($file, $text) // -1) == length $text && close $file or die "$!\n";
}

sub change {
  my ($path, $was, $is) = @_;
  my $now = text($path);
  return if same($now, $is);
  # Made, but not filled: another run was cut off there.
  $now = undef if !defined $was && defined $now && $now eq "" && unlink "$root/$path";
  die "it was changed meanwhile\n" unless same($now, $was);
  if (!defined $is) {
    unlink "$root/$path" or die "$!\n";
    # A member needs its empty folders. Those of a node that did not become one go.
    return if $path =~ m{^(nodes/[^/]+)/} && -e "$root/$1/pve-ssl.pem";
    while ($path =~ s{/[^/]+$}{} && $path =~ m{^nodes/.}) { rmdir "$root/$path" or last }
  } elsif (!defined $was) {
    my $folder = $root;
    mkdir($folder .= "/$_") for $path =~ m{([^/]+)/}g;
    sysopen(my $file, "$root/$path", O_WRONLY | O_CREAT | O_EXCL) or die "$!\n";
    fill($file, $is);
  } else {
    my $new = "$root/$path.tmp.$$";
    open(my $file, ">", $new) or die "$!\n";
    eval { fill($file, $is); rename $new, "$root/$path" or die "$!\n" } or do { my $why = $@; unlink $new; die $why };
  }
}

sub locked {
  my ($name, @change) = @_;
  return change(@change) if $name eq "-";
  mkdir "$root/priv/lock";
  my $lock = "$root/priv/lock/$name";
  for (my $left = 15; !mkdir $lock; $left--) {
    die "$!\n" unless $!{EEXIST};
    die "another program is changing it\n" unless $left;
    # pmxcfs removes it now, if its holder has been silent for 120 s.
    utime 0, 0, $lock;
    sleep 1;
  }
  my $done = eval { change(@change); 1 };
  my $why = $@;
  rmdir $lock;
  die $why unless $done;
}

my $failed = 0;
for my $group (@groups) {
  my $running = 0;
  my $end = sub { wait; $running--; $failed++ if $? };
  for (@$group) {
    my ($path, $lock, @texts) = @$_;
    $end->() if $running == 8;
    $running++;
    next if fork;
    # Without quorum a change hangs: it must not come later, when nobody expects it.
    $SIG{ALRM} = sub { syswrite STDOUT, "$path: no response within 60 s\n"; exit 1 };
    alarm 60;
    exit 0 if eval { locked($lock, $path, map { $_ eq "-" ? undef : pack "H*", substr $_, 1 } @texts); 1 };
    syswrite STDOUT, "$path: $@";
    exit 1;
  }
  $end->() while $running;
  last if $failed && !$goes_on;
}
exit($failed ? 1 : 0);

# Prints what decides whether other nodes can run commands here as root. Each line starts with the kind of its fact.
# Arguments: "now", or "joined" for sshd's configuration as pvecm will leave it; this host's address; the others'.
use strict;
use POSIX qw(setsid);
my ($when, $own, @sources) = @ARGV;
my $main = "/etc/ssh/sshd_config";

sub lines_of {
  open my $file, "<", shift or return;
  map { s/\r?\n\z//r } <$file>;
}

# Returns the lines that a command prints, and leaves its status in $?.
sub output {
  my ($input, $with_errors, @argv) = @_;
  my $pid = open(my $out, "-|") // die "fork: $!\n";
  if (!$pid) {
    my $feeder = open(my $in, "-|") // exit 127;
    if (!$feeder) { print $input; exit }
    open STDIN, "<&", $in;
    $with_errors ? open(STDERR, ">&", \*STDOUT) : open(STDERR, ">", "/dev/null");
    # A startup file must neither take over the user's terminal nor keep the shell waiting forever.
    setsid;
    alarm 30;
    exec { $argv[0] } @argv or exit 127;
  }
  my @lines = map { s/\r?\n\z//r } <$out>;
  close $out;
  @lines;
}

my %seen;
sub print_config {
  my ($path, @lines) = @_;
  return if $seen{$path}++;
  for my $number (1 .. @lines) {
    my ($keyword, $value) = $lines[$number - 1] =~ /^\s*(\w+)[\s=]+(.*?)\s*$/ or next;
    print "line $path:$number $keyword $value\n";
    next if lc $keyword ne "include";
    print_config($_, lines_of($_)) for map { glob(m{^/} ? $_ : "/etc/ssh/$_") } split " ", $value =~ tr/"//dr;
  }
}

sub print_settings {
  my ($kind, $source, @config) = @_;
  my $connection = "user=root,host=$source,addr=$source,laddr=$own,lport=22";
  my @lines = output(join("\n", @config, ""), 1, "sshd", "-T", "-f", "/dev/stdin", "-C", $connection);
  print $? ? "invalid " . s{/dev/stdin}{$main}r : "$kind $source $_", "\n" for @lines;
}

sub print_manager {
  my $path = shift;
  my @lines = lines_of($path);
  for my $number (1 .. @lines) {
    local $_ = $lines[$number - 1];
    # Ansible's blockinfile and Puppet's host entries leave the rest of the file alone.
    next if !/^\s*#/ || !/managed|generated/i || /managed block|^# HEADER:/i;
    return print "managed $path:$number \u\L$1\n" if /\b(ansible|puppet|salt|chef|cfengine)/i;
  }
}

my @config = lines_of($main);
# pvecm replaces the first such line, even a comment, or else appends one (docs/dev/facts/hosts.md#roots-login).
if ($when eq "joined" && !grep { /^PermitRootLogin\s+yes\s*$/ } @config) {
  # This address is reserved for documentation, and stands for anybody outside the cluster.
  print_settings("outside-before", "192.0.2.1", @config);
  my ($index) = grep { $config[$_] =~ /^#?PermitRootLogin/ } 0 .. $#config;
  $config[$index // @config] = "PermitRootLogin yes";
  print_settings("outside-after", "192.0.2.1", @config);
  print_manager($main);
}
print_config($main, @config);
print_settings("setting", $_, @config) for @sources;
print_manager("/etc/hosts");
print "socket $_\n" for output("", 0, qw(systemctl is-active ssh.socket));
print "groups $_\n" for output("", 0, qw(id -Gn root));
# The link is not followed, because /etc/pve may hang.
print "keys unlinked\n" if !-l "/root/.ssh/authorized_keys";

my @accounts = lines_of("/etc/passwd");
my ($index) = grep { $accounts[$_] =~ /^root:/ } 0 .. $#accounts;
my $shell = (split /:/, $accounts[$index])[6] || "/bin/sh";
print "shell /etc/passwd:", $index + 1, " $shell\n";
# Debian's bash reads .bashrc for a command if it is the first shell of an SSH session.
%ENV = (PATH => $ENV{PATH}, HOME => "/root", USER => "root", SHELL => $shell, SSH_CLIENT => "$own 0 22");
my $printed = join "\n", output("", 0, $shell, "-c", "LC_ALL=C echo tailmox");
if ($printed ne "tailmox") {
  print "shell-fault ", $printed =~ /tailmox$/m ? "prints" : "fails", "\n";
  my $bash = 'PS4=\'+$BASH_SOURCE:$LINENO> \'; set -x; . /etc/bash.bashrc; . /root/.bashrc';
  my @trace = $shell =~ /bash$/ ? ("--norc", "-c", $bash) : $shell =~ /zsh$/ ? ("-x", "-c", ":") : ();
  my ($first) = split /\n/, $printed =~ s/tailmox\z//r, -1;
  # The culprit is the last command before that output, or the one that has replaced or ended the shell.
  my $place;
  for (@trace ? output("", 1, $shell, @trace) : ()) {
    if (m{^\++(/[^>]*:\d+)> }) { $place = $1 }
    elsif (defined $first && !/^\+/ && index(s/\d+//gr, $first =~ s/\d+//gr) == 0) { last }
  }
  print "shell-line $place\n" if $place;
}
print "end of facts\n";

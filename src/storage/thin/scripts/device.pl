# Reads and writes past the page cache, which a large copy would flood, and which hides a full pool from the writer.
my $PIECE = 2**20;

sub open_device {
    my ($path, $flags) = @_;
    sysopen(my $handle, $path, $flags | Fcntl::O_DIRECT()) or die "cannot open $path: $!\n";
    return { path => $path, handle => $handle, size => 0 + sysseek($handle, 0, 2) };
}

# Direct I/O needs an aligned address, so the data lies at an offset in a string that never has to grow.
my $buffer = '';
vec($buffer, $PIECE + 8192, 8) = 0;
my $aligned = -unpack('Q', pack('p', $buffer)) % 4096;

sub read_at {
    my ($device, $at, $length) = @_;
    $on_tick->();
    my $read = sysseek($device->{handle}, $at, 0) && sysread($device->{handle}, $buffer, $length, $aligned);
    die "cannot read $device->{path}: " . (defined $read ? 'it ends early' : $!) . "\n" if ($read // 0) != $length;
    return substr($buffer, $aligned, $length);
}

sub write_at {
    my ($device, $at, $data) = @_;
    my $length = length $data;
    substr($buffer, $aligned, $length, $data);
    my $written = sysseek($device->{handle}, $at, 0) && syswrite($device->{handle}, $buffer, $length, $aligned);
    write_failed($device) if ($written // 0) != $length;
}

sub write_failed {
    my ($device) = @_;
    $device->{has_failed} = 1;
    my $message = "cannot write $device->{path}: $!";
    $!{ENOSPC} ? no_room($message) : die "$message\n";
}

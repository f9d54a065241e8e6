# A web application. Each request has its own process and its own connection to the database, and nothing is tried twice.
#   /rows/ID   stores a row, and answers when the database has committed it
#   /release   names the releases of this image, of the mounted file, and of the database's image
use strict;
use warnings;
use DBD::Pg;
use IO::Socket::INET;

sub first_line {
    open my $file, '<', shift or die $!;
    return <$file> =~ s/\n//r;
}

sub answer {
    my ($path) = @_;
    my $database = DBI->connect('dbi:Pg:host=db;sslmode=disable;gssencmode=disable', '', '', {RaiseError => 1});
    return $database->do('INSERT INTO numbers VALUES (?)', undef, $1) if $path =~ m{^/rows/(.+)};
    return join ' ', first_line('/built'), first_line('/release'), $database->selectrow_array('SHOW cluster_name');
}

my $listener = IO::Socket::INET->new(LocalPort => 80, Listen => 1000, ReuseAddr => 1) or die $@;
$SIG{CHLD} = 'IGNORE';
$SIG{TERM} = sub { close $listener };
while ($listener->opened) {
    my $client = $listener->accept or next;
    next if fork // die $!;
    close $listener;
    my $request = do { local $/ = "\r\n\r\n"; <$client> } // exit;
    my $body = eval { answer((split ' ', $request)[1]) };
    print $client defined $body ? "HTTP/1.1 200 OK\r\n\r\n$body" : "HTTP/1.1 500 Error\r\n\r\n$@";
    exit;
}
# Like most servers, it ends its open requests before it stops.
wait;

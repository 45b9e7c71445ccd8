<?php
// Publishes with symfony/mercure. Reads one update a line as JSON, and prints its id.

require 'Symfony/Component/Mercure/autoload.php';
require 'Symfony/Component/HttpClient/autoload.php';

use Symfony\Component\Mercure\Hub;
use Symfony\Component\Mercure\Jwt\StaticTokenProvider;
use Symfony\Component\Mercure\Update;

// Symfony's own token factory needs lcobucci/jwt, which Debian 12 lacks.
$hub = new Hub(getenv('MERCURE_URL'), new StaticTokenProvider(getenv('MERCURE_JWT')));
while ($line = fgets(STDIN)) {
    echo $hub->publish(new Update(...json_decode($line, true))), "\n";
}

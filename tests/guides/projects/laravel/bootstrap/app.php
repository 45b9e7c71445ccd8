<?php
// A minimal project on Debian's Laravel, with sessions and CSRF protection.

use Illuminate\Contracts;
use Illuminate\Foundation;
use Illuminate\Session\Middleware\StartSession;

require 'Illuminate/autoload.php';
require 'GuzzleHttp/autoload.php';
foreach (glob(__DIR__.'/../app/*.php') as $file) require $file;

$app = new Foundation\Application(dirname(__DIR__));
$app->singleton(Contracts\Debug\ExceptionHandler::class, Foundation\Exceptions\Handler::class);
$app->booted(fn () => $app['router']
    ->middleware([StartSession::class, Foundation\Http\Middleware\VerifyCsrfToken::class])
    ->group(base_path('routes/web.php')));
$app->booting(fn () => config([
    'logging' => ['default' => 'stderr', 'channels' => ['stderr' => ['driver' => 'errorlog']]],
    'view' => ['paths' => [resource_path('views')], 'compiled' => storage_path()],
    'session' => [
        'driver' => 'file', 'files' => storage_path(), 'lifetime' => 120, 'lottery' => [0, 1],
        'cookie' => 'session', 'path' => '/', 'domain' => null, 'secure' => false, 'expire_on_close' => false,
    ],
]));

return $app;

<?php
// A minimal project on Debian's Symfony.

use Symfony\Component\{Dotenv\Dotenv, HttpFoundation\Request, Routing};

foreach (['FrameworkBundle', 'TwigBundle'] as $name) require_once "Symfony/Bundle/$name/autoload.php";
foreach (['Dotenv', 'HttpClient', 'Mercure'] as $name) require_once "Symfony/Component/$name/autoload.php";
foreach (glob(__DIR__.'/../src/{,Controller/}*.php', GLOB_BRACE) as $file) require $file;

// Symfony 5.4 has the attribute under its former name.
class_exists(Routing\Attribute\Route::class) || class_alias(Routing\Annotation\Route::class, Routing\Attribute\Route::class);

(new Dotenv())->load(__DIR__.'/../.env.local');
(new App\Kernel('prod', false))->handle(Request::createFromGlobals())->send();

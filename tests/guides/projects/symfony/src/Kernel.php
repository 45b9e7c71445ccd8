<?php

namespace App;

use Symfony\Bundle\FrameworkBundle\{FrameworkBundle, Kernel\MicroKernelTrait};
use Symfony\Bundle\TwigBundle\TwigBundle;
use Symfony\Component\DependencyInjection\Loader\Configurator\ContainerConfigurator;
use Symfony\Component\HttpKernel\Kernel as BaseKernel;
use Symfony\Component\Mercure\{Hub, HubInterface, Jwt\StaticTokenProvider};
use Symfony\Component\Routing\Loader\Configurator\RoutingConfigurator;

class Kernel extends BaseKernel
{
    use MicroKernelTrait;

    /** The service that MercureBundle would register. Debian 12 lacks the bundle, and the library that it signs with. */
    public static function hub(): HubInterface
    {
        $encode = fn (string $data): string => rtrim(strtr(base64_encode($data), '+/', '-_'), '=');
        $claims = ['mercure' => ['publish' => ['*'], 'subscribe' => []]];
        $signed = $encode('{"alg":"HS256"}').'.'.$encode(json_encode($claims));
        $token = $signed.'.'.$encode(hash_hmac('sha256', $signed, $_ENV['MERCURE_JWT_SECRET'], true));

        return new Hub($_ENV['MERCURE_URL'], new StaticTokenProvider($token), publicUrl: $_ENV['MERCURE_PUBLIC_URL']);
    }

    public function registerBundles(): iterable
    {
        return [new FrameworkBundle(), new TwigBundle()];
    }

    public function getProjectDir(): string
    {
        return dirname(__DIR__);
    }

    protected function configureContainer(ContainerConfigurator $container): void
    {
        $container->extension('framework', ['secret' => 'unused']);
        $services = $container->services()->defaults()->autowire()->autoconfigure();
        $services->load('App\\Controller\\', 'Controller/');
        $services->set(HubInterface::class)->factory([self::class, 'hub']);
    }

    protected function configureRoutes(RoutingConfigurator $routes): void
    {
        $routes->import('Controller/', 'annotation');
    }
}

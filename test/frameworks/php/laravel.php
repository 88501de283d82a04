<?php

// The driver of Laravel's queue, with the settings of a new application. See ../doc.go for its protocol.

require 'Illuminate/Bus/autoload.php';
require 'Illuminate/Events/autoload.php';
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';

$queues = new Illuminate\Queue\Capsule\Manager();
$app = $queues->getContainer();
$app->instance('events', new Illuminate\Events\Dispatcher($app));
$app->instance('redis', new Illuminate\Redis\RedisManager($app, 'phpredis', [
    'default' => ['url' => getenv('VALKEY_URL')],
]));
$queues->addConnection(['driver' => 'redis', 'connection' => 'default', 'queue' => 'default', 'retry_after' => 90]);

$app->instance('job', new class {
    public function fire(Illuminate\Contracts\Queue\Job $job, string $name): void
    {
        echo "ran $name\n";
        $job->delete();
    }
});

$exceptions = new class implements Illuminate\Contracts\Debug\ExceptionHandler {
    public function report(Throwable $e): void
    {
        fwrite(STDERR, "error: {$e->getMessage()}\n");
    }

    public function shouldReport(Throwable $e): bool
    {
        return true;
    }

    public function render($request, Throwable $e): void
    {
    }

    public function renderForConsole($output, Throwable $e): void
    {
    }
};

if ($argv[1] === 'work') {
    echo "ready worker\n";
    $worker = new Illuminate\Queue\Worker($queues->getQueueManager(), $app['events'], $exceptions, fn () => false);
    // An idle worker sleeps for 3 s by default, which would count as a pause.
    exit($worker->daemon('default', 'default', new Illuminate\Queue\WorkerOptions(sleep: 0.1)));
}
while ($name = fgets(STDIN)) {
    while (true) {
        try {
            $queues->getConnection()->push('job', trim($name));
            break;
        } catch (Exception $e) {
            $exceptions->report($e);
            usleep(100000);
        }
    }
    echo "accepted $name";
}

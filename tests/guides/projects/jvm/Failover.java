import okhttp3.HttpUrl;

/** Publishes numbers with the recipe until the file `stop` exists, and prints what the recipe's subscriber gets. */
void main(String[] args) throws Exception {
    var nodes = Stream.of(args[0].split(",")).map(HttpUrl::get).toList();
    var cursor = args[1];
    // Stands in for a phone's backend, which is down while the file is missing.
    Auth.Tokens tokens = () -> {
        IO.println("fetching a token");
        return Files.readString(Path.of("token")).strip();
    };

    var subscriber = new Subscriber(nodes, tokens, "numbers", cursor);
    var reading = new FutureTask<>(() -> {
        subscriber.run((id, json) -> IO.println("message " + id + " " + json), (_, json) -> IO.println("gap " + json));
        return null;
    });
    Thread.ofPlatform().daemon().start(reading);

    var secret = Files.readString(Path.of("secret")).strip().getBytes();
    var permissions = Map.of("publish", List.of("numbers"), "service", true);
    var publisher = new Publisher(nodes, () -> Publisher.sign(secret, "backend", permissions));
    for (var n = 1; !Files.exists(Path.of("stop")); n++) {
        IO.println("published " + publisher.publish("numbers", n, "größe-" + n));
        Thread.sleep(50);
    }
    IO.println("published " + publisher.publish("numbers", null, "null"));
    record Payment(Instant at, LocalDate due, Optional<String> note) {}
    var payment = new Payment(Instant.ofEpochMilli(1_500), LocalDate.of(2027, 1, 31), Optional.empty());
    IO.println("published " + publisher.publish("numbers", payment, "payment"));
    // Longer than a read buffer, with multi-byte characters that can straddle a buffer boundary.
    IO.println("published " + publisher.publish("numbers", "Grüße ".repeat(7_000), "last"));

    printRejection(() -> publisher.publish("forbidden", 1, "key"));
    printRejection(() -> {
        new Subscriber(nodes.reversed(), tokens, "forbidden", "earliest").run((_, _) -> {}, (_, _) -> {});
        return null;
    });

    while (Files.exists(Path.of("stop"))) Thread.sleep(50);
    subscriber.stop();
    reading.get();
}

void printRejection(Callable<?> call) throws Exception {
    try {
        call.call();
    } catch (IllegalStateException rejection) {
        IO.println("rejected " + rejection.getMessage());
    }
}

from confluent_kafka import Producer


def test_an_order_survives_a_crash(milena_broker):
    producer = Producer({"bootstrap.servers": milena_broker.bootstrap_servers})
    producer.produce("orders", b"apples")
    producer.flush()

    milena_broker.kill()
    milena_broker.start()

    assert milena_broker.run("consume", "orders", "--from", "beginning", "--exit") == "apples\n"

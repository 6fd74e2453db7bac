"""A broker module."""

from flux.brokermod import BrokerModule


def mod_main(handle, *arguments):
    BrokerModule(handle, *arguments).run()

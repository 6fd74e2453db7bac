"""The reports of leniencies that an instance prints."""

from pytest_flux.embedded.pedantic import PREFIX


def find_reports(stderr):
    return list(dict.fromkeys(part.partition("\n")[0] for part in stderr.split(PREFIX)[1:]))

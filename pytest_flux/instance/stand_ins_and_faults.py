"""What a test or fixture has added to an instance: stand-ins, faults and conditions. They outlive a restart."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.instance.programs.listing import Listing

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.injector import Faults, History
    from pytest_flux.instance.fault_injection.owners import Owners
    from pytest_flux.instance.fault_injection.plan import Plan
    from pytest_flux.instance.programs.program import Program


class StandInsAndFaults:
    """The stand-ins, oldest first, and the fault injector, which is created on first use."""

    def __init__(self) -> None:
        self.programs: list[Program] = []
        self.listing = Listing()
        self.faults: Faults | None = None

    @property
    def fault_history(self) -> History:
        """The faults that have happened since :meth:`forget_faults` was called."""
        return [] if self.faults is None else self.faults.history

    @property
    def plan(self) -> Plan | None:
        """The faults and conditions that have been planned, if the injector exists."""
        return None if self.faults is None else self.faults._plan

    @property
    def owners(self) -> Owners | None:
        """The owners of those faults and conditions, if the injector exists."""
        return None if self.faults is None else self.faults._owners

    def forget_faults(self, *, repair: bool = False) -> None:
        """Cause no more faults. With ``repair``, end the faults that still have an effect, such as drained nodes."""
        faults, self.faults = self.faults, None
        if faults is not None:
            faults.close()
            if repair:
                faults.end()

    def retire_faults(self) -> None:
        """Cause no more faults, and keep the injector from acting on a later run."""
        faults, self.faults = self.faults, None
        if faults is not None:
            faults._retire()

    def pause(self) -> None:
        """Cause no faults, and take the stand-ins off PATH, while the instance is stopped."""
        if self.faults is not None:
            self.faults._pause_plan()
        for program in self.programs:
            program._pause()

    def resume_programs(self) -> None:
        """Offer the stand-ins to a new run."""
        for program in self.programs:
            program._resume()

    def note_restart(self, highest_jobid: float) -> None:
        """Tell the stand-ins which job ids the new brokers may use again."""
        for program in self.programs:
            program._note_restart(highest_jobid)

    def oldest_programs(self) -> dict[str, Program]:
        """The first stand-in for each name or path."""
        return {program.name: program for program in reversed(self.programs)}

    def resume_faults(self, highest_jobid: float | None) -> None:
        """Continue the faults. See ``Faults._resume_plan``."""
        if self.faults is not None:
            self.faults._resume_plan(highest_jobid)

    def end(self) -> None:
        """Report the faults that never happened, and remove the stand-ins."""
        self.retire_faults()
        while self.programs:
            self.programs.pop().close()

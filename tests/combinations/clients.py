"""The ways in which tested code submits a job and learns its result. ``submit`` returns the id and does not wait."""

import os
import shlex
import sys


class Fixture:
    def __init__(self, instance):
        self.instance = instance

    def submit(self, command, tasks=1):
        return self.instance.submit(command, num_tasks=tasks).id

    def result(self, jobid):
        return self.instance.job(jobid).status

    def close(self):
        pass


class Command(Fixture):
    def flux(self, *arguments):
        return self.instance.run(["flux", *arguments], check=True).stdout.strip()

    def submit(self, command, tasks=1):
        return self.flux("submit", f"-n{tasks}", *command)

    def result(self, jobid):
        return self.flux("jobs", "-no", "{result}", str(jobid))


class Batch(Command):
    def submit(self, command, tasks=1):
        # In a sandbox, the project is read-only.
        settings = self.instance.settings
        directory = f"{settings.sandbox_copy[0]}/logs" if settings.sandbox_copy else "/p/scratch"
        output = ["--output=" + directory + "/{{id}}.out"] if settings.sandbox else []
        return self.flux(
            "batch", f"-n{tasks}", *output, "--wrap", shlex.join(["flux", "run", f"-n{tasks}", *command])
        )


class Login(Command):
    def flux(self, *arguments):
        return self.instance.run(["bash", "-lc", shlex.join(["flux", *arguments])], check=True).stdout.strip()


class Bindings(Fixture):
    def submit(self, command, tasks=1):
        with self.instance.environ():
            return _submit(tasks, *command)

    def result(self, jobid):
        with self.instance.environ():
            return _result(jobid)


class Child(Fixture):
    def python(self, *arguments):
        return self.instance.run([sys.executable, __file__, *map(str, arguments)], check=True).stdout.strip()

    def submit(self, command, tasks=1):
        return self.python("submit", tasks, *command)

    def result(self, jobid):
        return self.python("result", jobid)


class Executor(Fixture):
    def __init__(self, instance):
        super().__init__(instance)
        with instance.environ():
            from flux.job import FluxExecutor

            self.executor = FluxExecutor(handle_args=(instance.uri,))
        self.futures = {}

    def submit(self, command, tasks=1):
        with self.instance.environ():
            future = self.executor.submit(_jobspec(tasks, command))
        self.futures[future.jobid(timeout=60)] = future
        return future.jobid()

    def result(self, jobid):
        future = self.futures.get(jobid) or self.executor.attach(jobid)
        return "FAILED" if future.exception(timeout=60) or future.result() else "COMPLETED"

    def close(self):
        # An executor cannot be shut down while it has jobs.
        if not all(future.done() for future in self.futures.values()):
            self.instance.cancel_all()
            self.instance.wait_all()
        self.executor.shutdown()


def _jobspec(tasks, command):
    from flux.job import JobspecV1

    jobspec = JobspecV1.from_command(list(command), num_tasks=int(tasks))
    jobspec.cwd, jobspec.environment = os.getcwd(), dict(os.environ)
    return jobspec


def _submit(tasks, *command):
    import flux.job

    return int(flux.job.submit(flux.Flux(), _jobspec(tasks, command)))


def _result(jobid):
    import flux.job

    return flux.job.result(flux.Flux(), int(jobid)).result


if __name__ == "__main__":
    print({"submit": _submit, "result": _result}[sys.argv[1]](*sys.argv[2:]))

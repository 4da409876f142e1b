import pytest

from plait.cli import app


@pytest.fixture
def cli(capsys):
    def run(*arguments, server=None, code=0, warning=""):
        """Return the command's output, or its errors if it must fail."""
        if server is not None and not isinstance(server, str):
            server = ",".join(node.ready["native"] for node in server.nodes)
        found = app.run([*map(str, arguments), *(["--server", server] if server else [])])
        output = capsys.readouterr()
        assert found == code, output
        assert warning in output.err
        return output.err if code else output.out

    return run

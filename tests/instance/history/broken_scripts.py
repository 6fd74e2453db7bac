"""Lines that real shells fail to run."""

BROKEN_EVERYWHERE = """\
absent
./absent
./no-interpreter
./no-env-interpreter
./not-executable
/
exec absent
sh absent.sh
bash absent.sh
echo $(( $TYPO * 2 ))
echo $((1 / 0))
echo ${a b}
set -u; echo $TYPO
export X = 4
[ $TYPO -eq 1 ]
cd /absent
pushd /absent
source ./absent.sh
source ./not-executable
echo > /absent/file
cat < absent
echo > $TYPO
if then
eval if
echo "open
f() { absent; }; f
set -o absent
readonly A=1; A=2
"""
BROKEN = {
    "bash": "echo $((08 + 1))\n[ a = b\nlocal x\necho ${X:?}\nprintf %d abc\n[[ a b ]]\n\r\nx=$(if)\n${!TYPO}\n''",
    "dash": ". ./not-executable\n[[ a ]]\nshift 3\necho ${X:?}\nulimit -Z\ndisown\na=(1 2)",
    "zsh": "ls *.absent\n[ a == a ]\necho >&7",
    "tcsh": "ls *.absent\nsetenv X=4\n@ x = 1 +\n@ x = 1 / 0\nulimit -s 1",
}
